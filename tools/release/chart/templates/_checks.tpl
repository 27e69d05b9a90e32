{{/* Rejects combinations of values that the schema cannot express and that no member can start with. */}}
{{- define "quorate.checkValues" -}}
{{- $name := include "quorate.name" . -}}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" $name) -}}
  {{- fail (printf "%q is not a valid host name: set nameOverride or fullnameOverride to lowercase letters, digits and hyphens" $name) -}}
{{- end -}}

{{- $listeners := ternary (list "client" "peer" "metrics") (list "client" "peer") (eq (include "quorate.livenessPort" .) "metrics") -}}
{{- $used := dict -}}
{{- range $listener := $listeners -}}
  {{- $port := index $.Values.containerPorts $listener | int | toString -}}
  {{- if eq $port "0" -}}
    {{- fail (printf "containerPorts.%s must not be 0" $listener) -}}
  {{- else if hasKey $used $port -}}
    {{- fail (printf "containerPorts.%s and containerPorts.%s must differ" (get $used $port) $listener) -}}
  {{- end -}}
  {{- $_ := set $used $port $listener -}}
{{- end -}}

{{- range $side := list "client" "peer" -}}
  {{- $tls := index $.Values.auth $side -}}
  {{- range $file := list "certFilename" "certKeyFilename" (ternary "caFilename" "" $tls.enableAuthentication) | compact -}}
    {{- if and (include "quorate.certificates" $tls) (not (index $tls $file)) -}}
      {{- fail (printf "auth.%s.%s must name a key of the secret auth.%s.existingSecret" $side $file $side) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if and (eq .Values.auth.token.type "jwt") (not .Values.auth.token.privateKey.filename) -}}
  {{- fail "auth.token.privateKey.filename must name a key of the secret auth.token.privateKey.existingSecret" -}}
{{- end -}}
{{- if and .Values.auth.rbac.create (not (regexMatch "^[-._a-zA-Z0-9]+$" .Values.auth.rbac.existingSecretPasswordKey)) -}}
  {{- fail "auth.rbac.existingSecretPasswordKey must be a valid key of a secret: letters, digits, '-', '_' and '.'" -}}
{{- end -}}

{{- with .Values.containerSecurityContext -}}
  {{- if and .enabled .runAsNonRoot (eq (toString .runAsUser) "0") -}}
    {{- fail "containerSecurityContext.runAsUser=0 needs containerSecurityContext.runAsNonRoot=false" -}}
  {{- end -}}
{{- end -}}

{{- /* The policy is immutable, so a cluster that grew from one member must still be able to upgrade. */ -}}
{{- $readinessNeedsQuorum := and .Values.readinessProbe.enabled (not .Values.customReadinessProbe) -}}
{{- $startupNeedsQuorum := and .Values.startupProbe.enabled (not .Values.customStartupProbe) -}}
{{- if and (eq .Values.podManagementPolicy "OrderedReady") (gt (int .Values.replicaCount) 1) (or $readinessNeedsQuorum $startupNeedsQuorum) (not .Release.IsUpgrade) -}}
  {{- fail "podManagementPolicy=OrderedReady cannot start more than one member, because the first is not ready without a quorum: use Parallel" -}}
{{- end -}}
{{- end -}}

{{/* Rejects a new cluster that would be less protected than its values ask for. Existing ones get a warning instead. */}}
{{- define "quorate.checkAuthentication" -}}
{{- $client := .Values.auth.client -}}
{{- if and $client.enableAuthentication (not (include "quorate.mutualTLS" $client)) -}}
  {{- if include "quorate.isNew" . -}}
    {{- fail "client certificates would not be checked: auth.client.enableAuthentication needs auth.client.secureTransport=true and auth.client.useAutoTLS=false" -}}
  {{- end -}}
{{- end -}}

{{- $peer := include "quorate.peer" . | fromJson -}}
{{- /* The StatefulSet reports a missing Secret name more precisely. */ -}}
{{- $hasOwn := include "quorate.certificates" $peer -}}
{{- if and $peer.isOpen (or (not $hasOwn) $peer.existingSecret) -}}
  {{- if include "quorate.isNew" . -}}
    {{- $remedy := "Without access to Kubernetes, as in `helm template`, the chart cannot keep a generated certificate. Set auth.peer.secureTransport=true and auth.peer.existingSecret, without auth.peer.useAutoTLS" -}}
    {{- if $hasOwn -}}
      {{- $remedy = "Put a private CA into auth.peer.existingSecret, under the key auth.peer.caFilename" -}}
    {{- end -}}
    {{- fail (printf "the peer port would let anyone bypass authentication. %s. If `helm install` generated the certificate, its Secret is %s-generated-peer-tls. If the cluster already runs without peer TLS, set initialClusterState=existing instead. If the network protects the port, set auth.peer.allowUnauthenticated=true" $remedy (include "quorate.name" .)) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/*
Rejects changes that would cost the running cluster its quorum or start a second cluster.
`lookup` finds nothing without access to Kubernetes, as in `helm template`, so there nothing is rejected.
*/}}
{{- define "quorate.checkMembership" -}}
{{- $name := include "quorate.name" . -}}
{{- $wanted := int .Values.replicaCount -}}
{{- $removed := .Values.removedMembers | default list -}}
{{- $live := include "quorate.live" . | fromJson -}}
{{- $members := $live.members -}}
{{- $current := int $live.size -}}

{{- $dropped := list -}}
{{- range $ordinal := until (max $current $wanted | int) -}}
  {{- $pod := printf "%s-%d" $name $ordinal -}}
  {{- if ge $ordinal $wanted -}}
    {{- $dropped = append $dropped $pod -}}
  {{- else if has $pod $removed -}}
    {{- /* A stale entry would approve the next scale-down. */ -}}
    {{- fail (printf "removedMembers lists %s, but replicaCount=%d runs it: lower replicaCount, or take it off the list" $pod $wanted) -}}
  {{- end -}}
{{- end -}}
{{- range $pod := $dropped -}}
  {{- if not (has $pod $removed) -}}
    {{- fail (printf "replicaCount=%d would stop members of a cluster of %d, which can lose its quorum. To keep them, set replicaCount=%d. To scale down, run `etcdctl member remove` for %s, then add --set 'removedMembers={%s}'" $wanted $current $current (join " and " $dropped) (join "," $dropped)) -}}
  {{- end -}}
{{- end -}}

{{- if and (gt $current 0) (gt $wanted $current) (eq (include "quorate.initialClusterState" .) "new") -}}
  {{- fail (printf "raising replicaCount from %d to %d with initialClusterState=new would start a second cluster: run `etcdctl member add`, and set initialClusterState=existing. If no pod has ever started, uninstall the release, delete its volumes and install it again" $current $wanted) -}}
{{- end -}}

{{- $first := include "quorate.initialCluster" . | splitList "," | first -}}
{{- if and (gt (len $members) 1) (ne (first $members) $first) (not .Values.allowPeerUrlChange) -}}
  {{- fail (printf "the peer URLs would change (%s to %s), and the members would lose contact. Keep auth.peer, containerPorts.peer and clusterDomain, or set allowPeerUrlChange=true and run `etcdctl member update` for each member" (first $members) $first) -}}
{{- end -}}
{{- end -}}

{{/*
Rejects a rollout that would stop a ready member while another is down. With podManagementPolicy=Parallel, Kubernetes
replaces pods from the highest ordinal down, and ignores both the lower ordinals and the PodDisruptionBudget.
*/}}
{{- define "quorate.checkRollout" -}}
{{- $name := include "quorate.name" . -}}
{{- $strategy := include "quorate.updateStrategy" . | fromYaml -}}
{{- if and $strategy.rollingUpdate (eq .Values.podManagementPolicy "Parallel") -}}
  {{- $down := list -}}
  {{- range $ordinal, $status := (include "quorate.live" . | fromJson).pods -}}
    {{- $isReplaced := and (ge $ordinal (int $strategy.rollingUpdate.partition)) (lt $ordinal (int $.Values.replicaCount)) -}}
    {{- if ne $status "ready" -}}
      {{- $down = append $down (printf "%s-%d" $name $ordinal) -}}
    {{- else if and $down $isReplaced -}}
      {{- fail (printf "a rolling update can lose the quorum, because these pods are not ready: %s. Wait for them, or add --set updateStrategy.type=OnDelete and delete them first" (join ", " $down)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
