{{- include "annulus.check" . -}}
{{- $name := include "annulus.name" . -}}
{{- $domain := include "annulus.domain" . -}}
{{- $secret := include "annulus.nodeSecret" . -}}
{{- $scheme := include "annulus.scheme" . -}}
{{- $selector := include "annulus.selector" (list . "node") -}}
# What depends on the number of nodes. It is not in the pod's template, so scaling restarts no node.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "annulus.metadata" (list . "node" "-members") | nindent 2 }}
data:
  ANNULUS_JOIN: {{ include "annulus.addresses" (list . "" .Values.ports.peer) | quote }}
  ANNULUS_REPLICAS: "{{ .Values.copies }}"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "annulus.metadata" (list . "node" "") | nindent 2 }}
  annotations:
    annulus/protocol: {{ index .Chart.Annotations "annulus/protocol" | quote }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # No node is ready before it has found the others. A new template still restarts one at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      {{- include "annulus.podMetadata" (list . "node") | nindent 6 }}
    spec:
      {{- include "annulus.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- if ne .Values.spread.zones "none" }}
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
        labelSelector:
          matchLabels:
            {{- $selector | nindent 12 }}
      {{- end }}
      {{- if ne .Values.spread.machines "none" }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromYaml $selector)) }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread.machines "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - {{ toJson $apart }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm: {{ toJson $apart }}
          {{- end }}
      {{- end }}
      containers:
      - {{ include "annulus.container" . | indent 8 | trim }}
        args:
        - serve
        - --name=$(POD_NAME)
        - --data-dir=/data/node
        - --http={{ .Values.listenAddress }}:{{ .Values.ports.http }}
        - --peer={{ .Values.listenAddress }}:{{ .Values.ports.peer }}
        - --advertise-http=$(POD_NAME).{{ $domain }}:{{ .Values.ports.http }}
        - --advertise-peer=$(POD_NAME).{{ $domain }}:{{ .Values.ports.peer }}
        {{- if $secret }}
        - --certificate=/tls/node{{ if .Values.tls.pemSecret }}/$(POD_NAME).pem{{ end }}
        {{- else }}
        - --insecure
        {{- end }}
        {{- if .Values.tls.httpSecret }}
        - --http-certificate=/tls/http
        {{- end }}
        {{- include "annulus.arguments" .Values.options | trim | nindent 8 }}
        envFrom:
        - configMapRef: {name: {{ $name }}-members}
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        # Kubernetes 1.35 and later copy this label from the machine. Otherwise it is empty, which means not set.
        - name: ANNULUS_ZONE
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
        # For commands in `kubectl exec`. The node itself takes its certificate from the argument.
        - name: ANNULUS_URL
          value: {{ $scheme }}://$(POD_NAME).{{ $domain }}:{{ .Values.ports.http }}
        {{- include "annulus.adminEnv" . | nindent 8 }}
        {{- with .Values.env }}{{ toYaml . | nindent 8 }}{{ end }}
        ports:
        - {name: http, containerPort: {{ .Values.ports.http }}}
        - {name: peer, containerPort: {{ .Values.ports.peer }}}
        # A restart does not help a node that recovers or waits for others, so only readiness depends on /ready.
        startupProbe:
          httpGet: {path: /health, port: http, scheme: {{ upper $scheme }}}
          periodSeconds: 2
          timeoutSeconds: 2
          failureThreshold: 900
        livenessProbe:
          httpGet: {path: /health, port: http, scheme: {{ upper $scheme }}}
          periodSeconds: 10
          timeoutSeconds: 10
          failureThreshold: 6
        readinessProbe:
          httpGet: {path: /ready, port: http, scheme: {{ upper $scheme }}}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 3
          # While DNS still has the old address of a restarted pod, the others cannot reach it. It says that it is ready for about 6 seconds.
          successThreshold: 5
        resources: {{ toJson .Values.resources }}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
        {{- if $secret }}
        - {name: node, mountPath: /tls/node, readOnly: true}
        {{- include "annulus.adminMount" . | nindent 8 }}
        {{- end }}
        {{- if .Values.tls.httpSecret }}
        - {name: http, mountPath: /tls/http, readOnly: true}
        {{- end }}
      volumes:
      - {name: tmp, emptyDir: {}}
      {{- if $secret }}
      - name: node
        secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
      {{- include "annulus.adminVolume" . | nindent 6 }}
      {{- end }}
      {{- with .Values.tls.httpSecret }}
      - name: http
        secret: {secretName: {{ quote . }}, defaultMode: 0440}
      {{- end }}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.storage.className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ .Values.storage.size }}}
{{- if .Values.disruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "annulus.metadata" (list . "node" "") | nindent 2 }}
spec:
  maxUnavailable: {{ .Values.disruptionBudget.maxUnavailable }}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
{{- end }}
