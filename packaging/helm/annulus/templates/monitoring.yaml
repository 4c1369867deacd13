{{- $name := include "annulus.name" . }}
{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "annulus.metadata" (list . "node" "") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "annulus.selector" (list . "node") | nindent 6 }}
  podMetricsEndpoints:
  - port: http
    interval: 15s
    scheme: {{ include "annulus.scheme" . }}
    {{- with include "annulus.nodeSecret" . }}
    tlsConfig:
      serverName: {{ include "annulus.host" $ }}
      ca:
        secret: {name: {{ quote . }}, key: {{ include "annulus.authorityKey" $ }}}
    authorization:
      credentials: {name: {{ quote $monitoring.tokenSecret }}, key: token}
    {{- end }}
    relabelings:
    # The alerts and the dashboard treat a job as one cluster.
    - {action: replace, targetLabel: job, replacement: {{ .Release.Namespace }}/{{ $name }}}
    # The address of a pod changes at each restart.
    - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if .Values.backup.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "annulus.metadata" (list . "backup" "-backup") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "annulus.selector" (list . "backup") | nindent 6 }}
  podMetricsEndpoints:
  - {port: metrics, interval: 15s}
{{- end }}
{{- end }}
{{- if $monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "annulus.metadata" (list . "monitoring" "") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "annulus.metadata" (list . "monitoring" "-dashboard") | nindent 2 }}
    grafana_dashboard: "1"
data:
  annulus.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
