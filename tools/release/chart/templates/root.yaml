{{- $name := include "quorate.name" . }}
{{- $secret := include "quorate.secret" . }}
{{- $key := .Values.auth.rbac.existingSecretPasswordKey }}
{{- if .Values.auth.rbac.create }}
{{- if not .Values.auth.rbac.existingSecret }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $secret).data | default dict }}
{{- if not (or (get $kept $key) .Values.auth.rbac.rootPassword) }}
{{- if include "quorate.isOffline" . }}
{{- fail "every render without access to Kubernetes, as in `helm template` or Argo CD, would replace the root password: set auth.rbac.existingSecret or auth.rbac.rootPassword. For a dry run, use --dry-run=server" }}
{{- end }}
{{- end }}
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
{{- $isUnverifiable := and $client.secureTransport $client.useAutoTLS }}
{{- /* Helm prints the notes, which explain how to continue a stalled rollout, only if no hook times out. */}}
{{- if not (or (eq (toString $job.enabled) "false") $isUnverifiable (include "quorate.isStalled" .)) }}
{{- $endpoints := list }}
{{- range $ordinal := until (int .Values.replicaCount) }}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.%s:%d" (include "quorate.clientScheme" $) $name $ordinal (include "quorate.domain" $) (int $.Values.containerPorts.client)) }}
{{- end }}
{{- /* Many certificates name only the Service. */}}
{{- if and $client.secureTransport .Values.service.enabled }}
{{- $endpoints = append $endpoints (printf "https://%s.%s.svc.%s:%d" $name .Release.Namespace .Values.clusterDomain (int .Values.service.ports.client)) }}
{{- end }}
# Waits until authentication is enabled. Members enable it themselves, unless they ignore their environment
# (an older image) or have not restarted yet. The job then does it for them.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-root
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  {{- /* A running release may have a certificate that the job cannot verify, which must not fail its upgrades. */}}
  {{- $events := ternary "post-install" "post-install,post-upgrade" $client.secureTransport }}
  {{- $hook := dict "helm.sh/hook" $events "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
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
          command: ["etcdctl", "--command-timeout=60s", "auth", "init"]
          {{- if .Values.containerSecurityContext.enabled }}
          securityContext: {{- toYaml (omit .Values.containerSecurityContext "enabled") | nindent 12 }}
          {{- end }}
          {{- with $job.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            - name: ETCDCTL_ENDPOINTS
              value: {{ join "," $endpoints }}
            - name: ETCDCTL_ROOT_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ $secret | quote }}, key: {{ $key | quote }} } }
      {{- $files := dict }}
      {{- if include "quorate.hasCA" (dict "of" $client "context" $) }}
      {{- $files = dict "CACERT" $client.caFilename }}
      {{- end }}
      {{- if include "quorate.mutualTLS" $client }}
      {{- $files = merge $files (dict "CERT" $client.certFilename "KEY" $client.certKeyFilename) }}
      {{- end }}
      {{- if $files }}
            {{- range $variable, $file := $files }}
            - { name: ETCDCTL_{{ $variable }}, value: {{ printf "/etc/quorate/client/%s" $file | quote }} }
            {{- end }}
          volumeMounts:
            - { name: certificates, mountPath: /etc/quorate/client, readOnly: true }
      volumes:
        - name: certificates
          secret:
            secretName: {{ $client.existingSecret | quote }}
            items:
              {{- range values $files | uniq | sortAlpha }}
              - { key: {{ quote . }}, path: {{ quote . }} }
              {{- end }}
      {{- end }}
{{- end }}
{{- end }}
