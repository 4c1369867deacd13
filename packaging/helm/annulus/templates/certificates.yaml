{{- if .Values.tls.certManager.enabled }}
{{- $name := include "annulus.name" . }}
{{- $settings := .Values.tls.certManager }}
{{- $issuer := $settings.issuerRef | default (dict "name" $name "kind" "Issuer") }}
{{- if not $settings.issuerRef }}
# Nodes accept everybody whom their authority has signed, so the cluster gets one of its own.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "annulus.metadata" (list . "tls" "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "annulus.metadata" (list . "tls" "-authority") | nindent 2 }}
spec:
  secretName: {{ $name }}-authority
  issuerRef: {name: {{ $name }}-self-signed, kind: Issuer}
  isCA: true
  commonName: {{ $name }} authority
  duration: 175200h
  # With a new key, renewed nodes and the others would refuse each other.
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "annulus.metadata" (list . "tls" "") | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-authority}
---
{{- end }}
# One certificate for all nodes, because all pods of a StatefulSet mount the same secret.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "annulus.metadata" (list . "tls" "-node") | nindent 2 }}
spec:
  secretName: {{ $name }}-node-tls
  issuerRef: {{ toJson $issuer }}
  commonName: {{ $name }} nodes
  duration: {{ $settings.duration }}
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  uris:
  {{- range until (int .Values.replicas) }}
  - urn:annulus:node:{{ $name }}-{{ . }}
  {{- end }}
  dnsNames:
  - "*.{{ include "annulus.domain" . }}"
  - {{ include "annulus.host" . }}
  - {{ $name }}.{{ .Release.Namespace }}.svc
  - {{ $name }}.{{ .Release.Namespace }}
  - {{ $name }}
  # For `kubectl port-forward`.
  - localhost
  {{- range $settings.dnsNames }}
  - {{ quote . }}
  {{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "annulus.metadata" (list . "tls" "-admin") | nindent 2 }}
spec:
  secretName: {{ $name }}-admin-tls
  issuerRef: {{ toJson $issuer }}
  commonName: {{ $name }} administrator
  duration: {{ $settings.duration }}
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  usages: [digital signature, client auth]
  uris: ["urn:annulus:admin:kubernetes"]
{{- end }}
