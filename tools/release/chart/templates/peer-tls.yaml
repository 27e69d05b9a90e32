{{- $peer := include "quorate.peer" . | fromJson }}
{{- if $peer.isGenerated }}
{{- $host := printf "*.%s" (include "quorate.domain" .) }}
{{- $kept := lookup "v1" "Secret" .Release.Namespace $peer.existingSecret }}
{{- $data := $kept.data }}
{{- if ne $host (dig "metadata" "annotations" "quorate/host" "" $kept) }}
{{- /* Nothing renews the certificate, so it must outlast the cluster. The CA's key is discarded. */}}
{{- $days := 36500 }}
{{- $ca := genCAWithKey "quorate-peers-ca" $days (genPrivateKey "ecdsa") }}
{{- $certificate := genSignedCertWithKey "quorate-peer" nil (list $host) $days $ca (genPrivateKey "ecdsa") }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $certificate.Cert) "tls.key" (b64enc $certificate.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $peer.existingSecret | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # Keep this Secret on uninstall: the volumes remain, and their peer URLs still require TLS.
    helm.sh/resource-policy: keep
    quorate/host: {{ $host | quote }}
data: {{- toYaml $data | nindent 2 }}
{{- end }}
