{{- $name := include "quorate.name" . }}
{{- with .Values.pdb }}
{{- if .create }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  {{- if .maxUnavailable }}
  maxUnavailable: {{ .maxUnavailable }}
  {{- else }}
  minAvailable: {{ .minAvailable }}
  {{- end }}
  selector:
    matchLabels: {{- include "quorate.selector" $ | nindent 6 }}
{{- end }}
{{- end }}
{{- with .Values.serviceAccount }}
{{- if .create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "quorate.serviceAccount" $ | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "quorate.annotations" (dict "of" .annotations "context" $) | nindent 2 }}
automountServiceAccountToken: {{ .automountServiceAccountToken }}
{{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Peer traffic between members.
    - from:
        - podSelector:
            matchLabels: {{- include "quorate.selector" . | nindent 14 }}
    - ports:
        - port: client
      {{- if not .Values.networkPolicy.allowExternal }}
      from:
        - podSelector:
            matchLabels:
              {{ $name }}-client: "true"
      {{- end }}
    {{- if eq (include "quorate.pages" .) "metrics" }}
    - ports:
        - port: metrics
    {{- end }}
{{- end }}
