{{- $name := include "quorate.name" . }}
{{- $hasPages := eq (include "quorate.pages" .) "metrics" }}
# Headless Service through which members resolve each other, even before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  {{- include "quorate.annotations" (dict "of" .Values.service.headless.annotations "context" $) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - { name: client, port: {{ .Values.containerPorts.client }}, targetPort: client }
    - { name: peer, port: {{ .Values.containerPorts.peer }}, targetPort: peer }
    {{- if $hasPages }}
    - { name: metrics, port: {{ .Values.containerPorts.metrics }}, targetPort: metrics }
    {{- end }}
{{- with .Values.service }}
{{- if .enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
  {{- include "quorate.annotations" (dict "of" .annotations "context" $) | nindent 2 }}
spec:
  type: {{ .type }}
  {{- if ne .type "ClusterIP" }}
  externalTrafficPolicy: {{ .externalTrafficPolicy | quote }}
  {{- end }}
  {{- range $field := list "clusterIP" "loadBalancerIP" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- with index $.Values.service $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector: {{- include "quorate.selector" $ | nindent 4 }}
  ports:
    {{- range $port := include "quorate.servicePorts" $ | splitList " " }}
    - name: {{ $port }}
      port: {{ index $.Values.service.ports $port }}
      targetPort: {{ $port }}
      {{- with and (ne $.Values.service.type "ClusterIP") (index $.Values.service.nodePorts $port) }}
      nodePort: {{ . }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
