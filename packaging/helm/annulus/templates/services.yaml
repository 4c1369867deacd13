# For clients. It has only the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "annulus.metadata" (list . "node" "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "annulus.selector" (list . "node") | nindent 4 }}
  ports:
  - {name: {{ include "annulus.scheme" . }}, port: {{ .Values.ports.http }}, targetPort: http}
---
# Gives each node a host name that outlasts the address of its pod.
apiVersion: v1
kind: Service
metadata:
  {{- include "annulus.metadata" (list . "node" "-nodes") | nindent 2 }}
spec:
  clusterIP: None
  # Nodes become ready only after they have found each other by these names.
  publishNotReadyAddresses: true
  selector:
    {{- include "annulus.selector" (list . "node") | nindent 4 }}
  ports:
  - {name: {{ include "annulus.scheme" . }}, port: {{ .Values.ports.http }}, targetPort: http}
  - {name: tcp-peer, port: {{ .Values.ports.peer }}, targetPort: peer}
