{{/*
The settings of the peer port, in JSON: auth.peer, or else those for a generated certificate.

  isGenerated  whether the chart provides the certificate
  isOpen       whether the port accepts anyone, although the values ask for authentication

Whoever can use the peer port can bypass client authentication, and many networks ignore a NetworkPolicy. Only a new
cluster gets a generated certificate, because TLS changes the peer URLs.
*/}}
{{- define "quorate.peer" -}}
{{- if not (hasKey . "quoratePeer") -}}
  {{- $_ := set . "quoratePeer" (include "quorate.lookUpPeer" .) -}}
{{- end -}}
{{- .quoratePeer -}}
{{- end -}}

{{- define "quorate.lookUpPeer" -}}
{{- $peer := deepCopy .Values.auth.peer -}}
{{- $overrides := list .Values.extraEnvVars .Values.command .Values.args | toJson -}}
{{- $isOverridden := regexMatch "(?i)peer.(urls|cert.file|auto.tls|trusted.ca)|(-|ETCD_)(initial.cluster[\"=]|config.file)" $overrides -}}
{{- $wantsAuth := or .Values.auth.rbac.create .Values.auth.client.enableAuthentication $peer.enableAuthentication -}}
{{- /* A member that has a CA for its peers also requires their certificates. */ -}}
{{- $isClosed := or (include "quorate.mutualTLS" $peer) (include "quorate.hasCA" (dict "of" $peer "context" .)) -}}
{{- $isOpen := and $wantsAuth (not (or $isClosed $isOverridden $peer.allowUnauthenticated)) -}}

{{- $isGenerated := false -}}
{{- $secret := printf "%s-generated-peer-tls" (include "quorate.name" .) -}}
{{- if not (or $peer.allowUnauthenticated (include "quorate.certificates" $peer)) -}}
  {{- if lookup "v1" "Secret" .Release.Namespace $secret -}}
    {{- $isGenerated = true -}}
  {{- else if eq (include "quorate.live" . | fromJson).peerSecret $secret -}}
    {{- /* The Secret was deleted, but the members still need TLS. */ -}}
    {{- $isGenerated = true -}}
  {{- else if and $isOpen (include "quorate.isNew" .) -}}
    {{- $isGenerated = not (include "quorate.isOffline" .) -}}
  {{- end -}}
{{- end -}}

{{- if $isGenerated -}}
  {{- $files := dict "existingSecret" $secret "certFilename" "tls.crt" "certKeyFilename" "tls.key" "caFilename" "ca.crt" -}}
  {{- merge $files (dict "isGenerated" true "secureTransport" true "enableAuthentication" true) | toJson -}}
{{- else -}}
  {{- set $peer "isOpen" $isOpen | toJson -}}
{{- end -}}
{{- end -}}
