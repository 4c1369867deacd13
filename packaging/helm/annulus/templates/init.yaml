{{- /* It is no hook, because `helm install --wait` runs hooks only after the nodes are ready. The first upgrade deletes it. */ -}}
{{- if and .Values.bootstrap .Release.IsInstall }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "annulus.metadata" (list . "init" "-init") | nindent 2 }}
spec:
  template:
    metadata:
      {{- include "annulus.podMetadata" (list . "init") | nindent 6 }}
    spec:
      {{- include "annulus.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
      - {{ include "annulus.container" . | indent 8 | trim }}
        args: [init, --nodes={{ .Values.replicas }}, --deadline=1h]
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
