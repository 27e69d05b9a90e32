{{- $name := include "quorate.name" . }}
{{- $secret := include "quorate.secret" . }}
{{- $key := .Values.auth.rbac.existingSecretPasswordKey }}
{{- if .Values.auth.rbac.create }}
{{- if not .Values.auth.rbac.existingSecret }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $secret).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # Keep this Secret on uninstall: the volumes remain, and their data still requires this password.
    helm.sh/resource-policy: keep
data:
  {{ $key | quote }}: {{ get $kept $key | default (.Values.auth.rbac.rootPassword | default (randAlphaNum 20) | b64enc) | quote }}
---
{{- end }}
{{- $job := .Values.auth.rbac.job | default dict }}
{{- $client := .Values.auth.client }}
{{- $endpoints := list }}
{{- range $ordinal := until (int .Values.replicaCount) }}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.%s:%d" (include "quorate.clientScheme" $) $name $ordinal (include "quorate.domain" $) (int $.Values.containerPorts.client)) }}
{{- end }}
# Creates the root user and enables authentication. Changes nothing if authentication is already enabled.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-root
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  {{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "quorate.annotations" (dict "of" $hook "context" $) | nindent 2 }}
spec:
  backoffLimit: 20
  template:
    metadata:
      {{- /* The component label keeps the services from selecting this pod. */}}
      {{- $labels := dict "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "root" (printf "%s-client" $name) "true" }}
      labels: {{- merge $labels ($job.podLabels | default dict) .Values.commonLabels | toYaml | nindent 8 }}
      {{- with $job.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorate.pullSecrets" . | nindent 6 }}
      restartPolicy: OnFailure
      serviceAccountName: {{ include "quorate.serviceAccount" . | quote }}
      automountServiceAccountToken: false
      {{- if .Values.podSecurityContext.enabled }}
      securityContext: {{- toYaml (omit .Values.podSecurityContext "enabled") | nindent 8 }}
      {{- end }}
      {{- /* Anti-affinity would leave the job no node if every node runs a member. */}}
      {{- with omit (.Values.affinity | default dict) "podAntiAffinity" }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $field := list "priorityClassName" "schedulerName" "runtimeClassName" "hostAliases" "nodeSelector" "tolerations" }}
      {{- with index $.Values $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers:
        - name: auth
          image: {{ include "quorate.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: ["etcdctl", "--command-timeout=60s", "auth", "init", "--root-password=$(ROOT_PASSWORD)"]
          {{- if .Values.containerSecurityContext.enabled }}
          securityContext: {{- toYaml (omit .Values.containerSecurityContext "enabled") | nindent 12 }}
          {{- end }}
          {{- with $job.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            - name: ETCDCTL_ENDPOINTS
              value: {{ join "," $endpoints }}
            - name: ROOT_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ $secret | quote }}, key: {{ $key | quote }} } }
            {{- if $client.secureTransport }}
            - { name: ETCDCTL_INSECURE_SKIP_TLS_VERIFY, value: "true" }
            {{- end }}
      {{- if include "quorate.mutualTLS" $client }}
            - { name: ETCDCTL_CERT, value: {{ printf "/etc/quorate/client/%s" $client.certFilename | quote }} }
            - { name: ETCDCTL_KEY, value: {{ printf "/etc/quorate/client/%s" $client.certKeyFilename | quote }} }
          volumeMounts:
            - { name: certificates, mountPath: /etc/quorate/client, readOnly: true }
      volumes:
        - name: certificates
          secret:
            secretName: {{ $client.existingSecret | quote }}
      {{- end }}
{{- end }}
