{{/* The name of everything that the chart makes. */}}
{{- define "quorate.name" -}}
{{- $chart := .Values.nameOverride | default .Chart.Name -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* What selects the members; it never changes. */}}
{{- define "quorate.selector" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: etcd
{{- end -}}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Annotations of one object and of all: dict "of" (object's) "context" $ */}}
{{- define "quorate.annotations" -}}
{{- with merge (dict) (.of | default dict) .context.Values.commonAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "quorate.image" -}}
{{- $registry := .Values.global.imageRegistry | default .Values.image.registry -}}
{{- with $registry }}{{ . }}/{{ end }}{{ .Values.image.repository -}}
{{- if .Values.image.digest }}@{{ .Values.image.digest }}{{ else }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ end -}}
{{- end -}}

{{- define "quorate.pullSecrets" -}}
{{- with concat .Values.global.imagePullSecrets .Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
  - {{ kindIs "map" . | ternary . (dict "name" (toString .)) | toJson }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "quorate.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (ternary (include "quorate.name" .) "default" .Values.serviceAccount.create) -}}
{{- end -}}

{{- define "quorate.clientScheme" -}}
{{- ternary "https" "http" .Values.auth.client.secureTransport -}}
{{- end -}}

{{- define "quorate.peerScheme" -}}
{{- ternary "https" "http" (include "quorate.peer" . | fromJson).secureTransport -}}
{{- end -}}

{{/* Where members know each other by name. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The value of --initial-cluster: one entry for each pod. */}}
{{- define "quorate.initialCluster" -}}
{{- $members := list -}}
{{- range $ordinal := until (int .Values.replicaCount) -}}
{{- $pod := printf "%s-%d" (include "quorate.name" $) $ordinal -}}
{{- $url := printf "%s://%s.%s:%d" (include "quorate.peerScheme" $) $pod (include "quorate.domain" $) (int $.Values.containerPorts.peer) -}}
{{- $members = append $members (printf "%s=%s" $pod $url) -}}
{{- end -}}
{{- join "," $members -}}
{{- end -}}

{{/* A string or an integer as text. Helm reads numbers as floats, which print as 1e+06. */}}
{{- define "quorate.text" -}}
{{- kindIs "string" . | ternary . (int64 .) -}}
{{- end -}}

{{/* The port of /metrics and /readyz, whose clients have no certificate. */}}
{{- define "quorate.pages" -}}
{{- ternary "metrics" "client" (or .Values.metrics.useSeparateEndpoint .Values.auth.client.enableAuthentication) -}}
{{- end -}}

{{/*
The port of /livez. Only the metrics port responds before the member has reached a quorum.
The chart cannot add that listener if the user's own flags or configuration file replace it, and it
cannot see the variables in a ConfigMap or Secret.
*/}}
{{- define "quorate.livenessPort" -}}
{{- $overrides := list .Values.command .Values.args .Values.extraEnvVars | toJson -}}
{{- $mayReplace := or .Values.extraEnvVarsCM .Values.extraEnvVarsSecret (regexMatch "(?i)(-|ETCD_)(listen.metrics.urls|config.file)" $overrides) -}}
{{- ternary "metrics" (include "quorate.pages" .) (empty $mayReplace) -}}
{{- end -}}

{{- define "quorate.secret" -}}
{{- .Values.auth.rbac.existingSecret | default (include "quorate.name" .) -}}
{{- end -}}

{{/* Whether a side ("client" or "peer") has its certificates from a secret. */}}
{{- define "quorate.certificates" -}}
{{- if and .secureTransport (not .useAutoTLS) }}yes{{ end -}}
{{- end -}}

{{/* Whether a side requires client certificates. That needs a CA, which only a secret can provide. */}}
{{- define "quorate.mutualTLS" -}}
{{- if and .enableAuthentication (include "quorate.certificates" .) }}yes{{ end -}}
{{- end -}}

{{/* Whether the secret of a side has a CA, which is assumed if it cannot be read: dict "of" (its values) "context" $ */}}
{{- define "quorate.hasCA" -}}
{{- if and (include "quorate.certificates" .of) .of.existingSecret .of.caFilename -}}
{{- $files := (lookup "v1" "Secret" .context.Release.Namespace .of.existingSecret).data -}}
{{- if or (not $files) (get $files .of.caFilename) }}yes{{ end -}}
{{- end -}}
{{- end -}}

{{/*
The port names of the client Service. Outside Kubernetes, any port but the client's must be requested in
service.nodePorts. The peer port also needs mutual TLS, because anyone who can use it controls the cluster.
*/}}
{{- define "quorate.servicePorts" -}}
{{- $isInternal := eq .Values.service.type "ClusterIP" -}}
{{- $requested := .Values.service.nodePorts -}}
client
{{- if or $isInternal (and $requested.peer (include "quorate.mutualTLS" (include "quorate.peer" . | fromJson))) }} peer{{ end -}}
{{- if and (eq (include "quorate.pages" .) "metrics") (or $isInternal $requested.metrics) }} metrics{{ end -}}
{{- end -}}

{{/* Without an explicit partition, Kubernetes recreates a deleted pod from the old template during a rollout. */}}
{{- define "quorate.updateStrategy" -}}
{{- $strategy := .Values.updateStrategy | default dict -}}
{{- if eq (toString $strategy.type) "OnDelete" -}}
type: OnDelete
{{- else -}}
{{- merge (deepCopy $strategy) (dict "rollingUpdate" (dict "partition" 0)) | toYaml -}}
{{- end -}}
{{- end -}}

{{/* Variables for the TLS of one side: dict "of" (its values) "at" (folder) "prefix" (of variables) */}}
{{- define "quorate.tls" -}}
{{- if and .of.secureTransport .of.useAutoTLS }}
- { name: ETCD_{{ .prefix }}AUTO_TLS, value: "true" }
{{- else if .of.secureTransport }}
- { name: ETCD_{{ .prefix }}CERT_FILE, value: {{ printf "%s/%s" .at .of.certFilename | quote }} }
- { name: ETCD_{{ .prefix }}KEY_FILE, value: {{ printf "%s/%s" .at .of.certKeyFilename | quote }} }
{{- if .of.enableAuthentication }}
- { name: ETCD_{{ .prefix }}CLIENT_CERT_AUTH, value: "true" }
- { name: ETCD_{{ .prefix }}TRUSTED_CA_FILE, value: {{ printf "%s/%s" .at .of.caFilename | quote }} }
{{- end }}
{{- end }}
{{- end -}}

{{/*
The CA that a member verifies the peers that it dials with, which it needs even without enableAuthentication.
Left out if the values already configure a CA, or if the secret has none because a public CA issued the certificate.
*/}}
{{- define "quorate.peerCA" -}}
{{- $peer := include "quorate.peer" . | fromJson -}}
{{- $overrides := list .Values.extraEnvVars .Values.command .Values.args | toJson -}}
{{- $isConfigured := regexMatch "(?i)peer.trusted.ca.file" $overrides -}}
{{- $skipsNameCheck := $peer.isGenerated -}}
{{- if and (not $peer.enableAuthentication) (not $isConfigured) -}}
{{- if include "quorate.hasCA" (dict "of" $peer "context" $) }}
- { name: ETCD_PEER_TRUSTED_CA_FILE, value: {{ printf "/etc/quorate/peer/%s" $peer.caFilename | quote }} }
{{- $skipsNameCheck = true }}
{{- end }}
{{- end }}
{{- /* A CA also turns on a reverse DNS check of connecting peers, which only auth.peer.enableAuthentication asks for. */}}
{{- if and $skipsNameCheck (not (regexMatch "(?i)peer.skip.client.san" $overrides)) }}
- { name: ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION, value: "true" }
{{- end }}
{{- end -}}

{{/* A probe: dict "of" (its values) "path" (page) "context" $ */}}
{{- define "quorate.probe" -}}
{{- $pages := include (ternary "quorate.livenessPort" "quorate.pages" (eq .path "/livez")) .context -}}
httpGet:
  path: {{ .path }}
  port: {{ $pages }}
  scheme: {{ ternary "HTTPS" "HTTP" (and (eq $pages "client") .context.Values.auth.client.secureTransport) }}
{{ toYaml (omit .of "enabled") }}
{{- end -}}
