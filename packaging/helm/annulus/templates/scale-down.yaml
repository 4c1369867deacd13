{{- /* Stops an upgrade that would delete pods which still own data. */ -}}
{{- $name := include "annulus.name" . -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $leaving := list -}}
{{- range untilStep (int .Values.replicas) (int ($running.spec).replicas) 1 -}}
  {{- /* A pod that never got a volume has no data, and cannot answer. */ -}}
  {{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) -}}
  {{- if ($claim.spec).volumeName }}{{ $leaving = append $leaving (printf "%s-%d" $name .) }}{{ end -}}
{{- end -}}
{{- if $leaving }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* Helm shows this name when the job fails. */}}
  {{- include "annulus.metadata" (list . "scale-down" "-run-ring-remove-first") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      {{- include "annulus.podMetadata" (list . "scale-down") | nindent 6 }}
    spec:
      {{- include "annulus.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
      - {{ include "annulus.container" . | indent 8 | trim }}
        # This changes nothing. The plan succeeds only if these nodes run outside the ring, and no change is in progress.
        args: {{ concat (list "ring" "add" "--plan") $leaving | toJson }}
        env:
        - name: ANNULUS_URL
          value: {{ include "annulus.addresses" (list . (print (include "annulus.scheme" .) "://") .Values.ports.http) }}
        {{- include "annulus.adminEnv" . | nindent 8 }}
        resources:
          requests: {cpu: 50m, memory: 64Mi}
          limits: {cpu: 500m, memory: 256Mi}
        volumeMounts:
        {{- include "annulus.adminMount" . | nindent 8 }}
      volumes:
      {{- include "annulus.adminVolume" . | nindent 6 }}
{{- end }}
