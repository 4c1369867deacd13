{{- if .Values.networkPolicy.enabled }}
{{- $nodes := dict "matchLabels" (include "annulus.selector" (list . "node") | fromYaml) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "annulus.metadata" (list . "node" "") | nindent 2 }}
spec:
  podSelector: {{ toJson $nodes }}
  policyTypes: [Ingress]
  ingress:
  - ports: [{port: {{ .Values.ports.peer }}}]
    from: [{podSelector: {{ toJson $nodes }}}]
  - ports: [{port: {{ .Values.ports.http }}}]
    {{- if or .Values.networkPolicy.clients (not (include "annulus.nodeSecret" .)) }}
    from: {{ prepend (.Values.networkPolicy.clients | default list) (dict "podSelector" dict) | toJson }}
    {{- end }}
{{- end }}
