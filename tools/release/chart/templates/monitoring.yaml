{{- $name := include "quorate.name" . }}
{{- with .Values.metrics }}
{{- if and .enabled .podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name | quote }}
  namespace: {{ .podMonitor.namespace | default $.Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
    {{- with .podMonitor.additionalLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alert rules select members by these two labels and the namespace.
  jobLabel: app.kubernetes.io/component
  podTargetLabels: [app.kubernetes.io/instance]
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace | quote }}]
  selector:
    matchLabels: {{- include "quorate.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: {{ include "quorate.pages" $ }}
      path: /metrics
      interval: {{ .podMonitor.interval | quote }}
      scrapeTimeout: {{ .podMonitor.scrapeTimeout | quote }}
      {{- if and (eq (include "quorate.pages" $) "client") $.Values.auth.client.secureTransport }}
      scheme: https
      tlsConfig:
        insecureSkipVerify: true
      {{- end }}
      {{- with .podMonitor.relabelings }}
      relabelings: {{- toYaml . | nindent 8 }}
      {{- end }}
---
{{- end }}
{{- if and .enabled .prometheusRule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name | quote }}
  namespace: {{ .prometheusRule.namespace | default $.Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
    {{- with .prometheusRule.additionalLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- if .prometheusRule.rules }}
  groups:
    - name: {{ $name | quote }}
      rules: {{- toYaml .prometheusRule.rules | nindent 8 }}
  {{- else }}
  {{- $own := printf `job="etcd",namespace=%q,app_kubernetes_io_instance=%q` $.Release.Namespace $.Release.Name }}
  {{- $.Files.Get "alerts.yaml" | replace `{job=~".*(quorate|etcd).*"` (print "{" $own) | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
