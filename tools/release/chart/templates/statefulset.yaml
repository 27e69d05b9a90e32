{{- $name := include "quorate.name" . }}
{{- $domain := include "quorate.domain" . }}
{{- $client := include "quorate.clientScheme" . }}
{{- $peer := include "quorate.peerScheme" . }}
{{- $tls := dict "client" .Values.auth.client "peer" (include "quorate.peer" . | fromJson) }}
{{- $ports := .Values.containerPorts }}
{{- /* `helm upgrade --reuse-values` from an older chart has no defaults for these values. */}}
{{- $encryption := (.Values.backup | default dict).encryption | default dict }}
{{- include "quorate.checkValues" . }}
{{- include "quorate.checkAuthentication" . }}
{{- include "quorate.checkMembership" . }}
{{- include "quorate.checkRollout" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  {{- include "quorate.annotations" (dict "of" dict "context" $) | nindent 2 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-headless
  podManagementPolicy: {{ .Values.podManagementPolicy }}
  updateStrategy: {{- include "quorate.updateStrategy" . | nindent 4 }}
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  {{- with .Values.persistentVolumeClaimRetentionPolicy }}
  {{- if .enabled }}
  persistentVolumeClaimRetentionPolicy: {{- toYaml (omit . "enabled") | nindent 4 }}
  {{- end }}
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "quorate.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorate.pullSecrets" . | nindent 6 }}
      serviceAccountName: {{ include "quorate.serviceAccount" . | quote }}
      automountServiceAccountToken: {{ .Values.serviceAccount.automountServiceAccountToken }}
      terminationGracePeriodSeconds: {{ int64 .Values.terminationGracePeriodSeconds }}
      {{- if .Values.podSecurityContext.enabled }}
      securityContext: {{- toYaml (omit .Values.podSecurityContext "enabled") | nindent 8 }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else if eq .Values.podAntiAffinityPreset "hard" }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "quorate.selector" . | nindent 18 }}
        {{- else if eq .Values.podAntiAffinityPreset "soft" }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "quorate.selector" . | nindent 20 }}
        {{- end }}
      {{- range $field := list "priorityClassName" "schedulerName" "runtimeClassName" "hostAliases" "nodeSelector" "tolerations" "topologySpreadConstraints" "initContainers" }}
      {{- with index $.Values $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers:
        - name: etcd
          image: {{ include "quorate.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if .Values.command }}
          command: {{- toYaml .Values.command | nindent 12 }}
          {{- else if and .Values.args (first .Values.args | toString | hasPrefix "-") }}
          {{- /* The image has no entrypoint, so the first argument would be run as the binary. */}}
          command: [/usr/local/bin/etcd]
          {{- end }}
          {{- with .Values.args }}
          args: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- if .Values.containerSecurityContext.enabled }}
          securityContext: {{- toYaml (omit .Values.containerSecurityContext "enabled") | nindent 12 }}
          {{- end }}
          env:
            - name: ETCD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: ETCD_DATA_DIR, value: /var/lib/etcd/data }
            - { name: ETCD_LOG_LEVEL, value: {{ .Values.logLevel }} }
            - { name: ETCD_LISTEN_CLIENT_URLS, value: "{{ $client }}://0.0.0.0:{{ $ports.client }}" }
            - { name: ETCD_ADVERTISE_CLIENT_URLS, value: "{{ $client }}://$(ETCD_NAME).{{ $domain }}:{{ $ports.client }}" }
            - { name: ETCD_LISTEN_PEER_URLS, value: "{{ $peer }}://0.0.0.0:{{ $ports.peer }}" }
            - { name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "{{ $peer }}://$(ETCD_NAME).{{ $domain }}:{{ $ports.peer }}" }
            - { name: ETCD_INITIAL_CLUSTER, value: {{ include "quorate.initialCluster" . | quote }} }
            - { name: ETCD_INITIAL_CLUSTER_TOKEN, value: {{ .Values.initialClusterToken | quote }} }
            - { name: ETCD_INITIAL_CLUSTER_STATE, value: {{ include "quorate.initialClusterState" . }} }
            {{- if .Values.auth.rbac.create }}
            - { name: QUORATE_REQUIRE_AUTH, value: "true" }
            - name: QUORATE_INITIAL_ROOT_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ include "quorate.secret" . | quote }}, key: {{ .Values.auth.rbac.existingSecretPasswordKey | quote }} } }
            {{- end }}
            {{- if ne (toString .Values.autoRejoin) "false" }}
            - { name: QUORATE_AUTO_REJOIN, value: "true" }
            {{- end }}
            {{- if $encryption.existingSecret }}
            - { name: QUORATE_BACKUP_KEY_FILE, value: "/etc/quorate/backup/{{ $encryption.filename | default "key.txt" }}" }
            {{- end }}
            {{- if eq (include "quorate.livenessPort" .) "metrics" }}
            - { name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:{{ $ports.metrics }}" }
            {{- end }}
            {{- with .Values.autoCompactionMode }}
            - { name: ETCD_AUTO_COMPACTION_MODE, value: {{ . }} }
            {{- end }}
            {{- with .Values.autoCompactionRetention }}
            - { name: ETCD_AUTO_COMPACTION_RETENTION, value: {{ include "quorate.text" . | quote }} }
            {{- end }}
            {{- with .Values.auth.token }}
            {{- if eq .type "jwt" }}
            - { name: ETCD_AUTH_TOKEN, value: {{ printf "jwt,priv-key=/etc/quorate/token/%s,sign-method=%s,ttl=%s" .privateKey.filename .signMethod .ttl | quote }} }
            {{- end }}
            {{- end }}
            {{- include "quorate.tls" (dict "of" $tls.client "at" "/etc/quorate/client" "prefix" "") | nindent 12 }}
            {{- include "quorate.tls" (dict "of" $tls.peer "at" "/etc/quorate/peer" "prefix" "PEER_") | nindent 12 }}
            {{- include "quorate.peerCA" . | nindent 12 }}
            {{- with .Values.extraEnvVars }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- if or .Values.extraEnvVarsCM .Values.extraEnvVarsSecret }}
          envFrom:
            {{- with .Values.extraEnvVarsCM }}
            - configMapRef: { name: {{ . | quote }} }
            {{- end }}
            {{- with .Values.extraEnvVarsSecret }}
            - secretRef: { name: {{ . | quote }} }
            {{- end }}
          {{- end }}
          ports:
            - { name: client, containerPort: {{ $ports.client }} }
            - { name: peer, containerPort: {{ $ports.peer }} }
            {{- if eq (include "quorate.livenessPort" .) "metrics" }}
            - { name: metrics, containerPort: {{ $ports.metrics }} }
            {{- end }}
          {{- /* Without a readiness probe, only the startup probe makes a rolling update wait for the member. */}}
          {{- $startup := ternary "/readyz" "/livez" (empty (or .Values.readinessProbe.enabled .Values.customReadinessProbe)) }}
          {{- range $probe, $page := dict "livenessProbe" "/livez" "readinessProbe" "/readyz" "startupProbe" $startup }}
          {{- with index $.Values (printf "custom%s" (title $probe)) }}
          {{ $probe }}: {{- toYaml . | nindent 12 }}
          {{- else }}
          {{- with index $.Values $probe }}
          {{- if .enabled }}
          {{ $probe }}: {{- include "quorate.probe" (dict "of" . "path" $page "context" $) | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- end }}
          {{- end }}
          {{- with .Values.lifecycleHooks }}
          lifecycle: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            - { name: tmp, mountPath: /tmp }
            {{- if eq .Values.auth.token.type "jwt" }}
            - { name: token, mountPath: /etc/quorate/token, readOnly: true }
            {{- end }}
            {{- range $side := list "client" "peer" }}
            {{- if include "quorate.certificates" (index $tls $side) }}
            - { name: {{ $side }}-certificates, mountPath: /etc/quorate/{{ $side }}, readOnly: true }
            {{- end }}
            {{- end }}
            {{- if $encryption.existingSecret }}
            - { name: backup-key, mountPath: /etc/quorate/backup, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- if not .Values.persistence.enabled }}
        - { name: data, emptyDir: {} }
        {{- end }}
        {{- if eq .Values.auth.token.type "jwt" }}
        - name: token
          secret:
            secretName: {{ required "auth.token.privateKey.existingSecret must name the secret that contains the JWT signing key" .Values.auth.token.privateKey.existingSecret | quote }}
        {{- end }}
        {{- range $side := list "client" "peer" }}
        {{- with index $tls $side }}
        {{- if include "quorate.certificates" . }}
        - name: {{ $side }}-certificates
          secret:
            secretName: {{ required (printf "auth.%s.existingSecret must name the secret that contains the TLS certificate" $side) .existingSecret | quote }}
        {{- end }}
        {{- end }}
        {{- end }}
        {{- with $encryption.existingSecret }}
        - name: backup-key
          secret:
            secretName: {{ . | quote }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- with .Values.persistence }}
  {{- if .enabled }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          {{- include "quorate.selector" $ | nindent 10 }}
          {{- with .labels }}
          {{- toYaml . | nindent 10 }}
          {{- end }}
        {{- with .annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{- toYaml .accessModes | nindent 10 }}
        resources:
          requests:
            storage: {{ .size | quote }}
        {{- with .storageClass | default $.Values.global.defaultStorageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        {{- with .selector }}
        selector: {{- toYaml . | nindent 10 }}
        {{- end }}
  {{- end }}
  {{- end }}
