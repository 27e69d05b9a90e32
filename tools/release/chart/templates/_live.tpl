{{/*
Describes the release as it runs now, in JSON. Without access to Kubernetes, as in `helm template`, it finds nothing.

  exists      whether the StatefulSet exists
  members     the entries of its --initial-cluster, which still lists members that `kubectl scale` has stopped
  state       its --initial-cluster-state
  peerSecret  the Secret with its peer certificate
  size        the number of members
  pods        "ready", "down", "pending" or "missing" for each member
*/}}
{{- define "quorate.live" -}}
{{- /* The result is cached, so that all templates decide on the same state. */ -}}
{{- if not (hasKey . "quorateLive") -}}
  {{- $_ := set . "quorateLive" (include "quorate.lookUpLive" .) -}}
{{- end -}}
{{- .quorateLive -}}
{{- end -}}

{{- define "quorate.lookUpLive" -}}
{{- $name := include "quorate.name" . -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $variables := dict -}}
{{- range $container := dig "spec" "template" "spec" "containers" list $set -}}
  {{- range $container.env -}}
    {{- if and (eq $container.name "etcd") .value (not (hasKey $variables .name)) -}}
      {{- $_ := set $variables .name .value -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- $peerSecret := "" -}}
{{- range dig "spec" "template" "spec" "volumes" list $set -}}
  {{- if eq .name "peer-certificates" -}}
    {{- $peerSecret = dig "secret" "secretName" "" . -}}
  {{- end -}}
{{- end -}}
{{- $members := get $variables "ETCD_INITIAL_CLUSTER" | splitList "," | compact -}}
{{- $size := max (len $members) (dig "spec" "replicas" 0 $set) | int -}}

{{- /* Volumes outlive an uninstalled release, and the membership with them. Clusters are far smaller than 16. */ -}}
{{- if and (not $set) .Values.persistence.enabled (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) -}}
  {{- range $ordinal := until 16 -}}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name $ordinal) -}}
      {{- $size = add1 $ordinal | int -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $pods := list -}}
{{- range $ordinal := until $size -}}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $ordinal) -}}
  {{- $status := empty $pod | ternary "missing" (eq (dig "status" "phase" "" $pod) "Pending" | ternary "pending" "down") -}}
  {{- range dig "status" "conditions" list $pod -}}
    {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) -}}
      {{- $status = "ready" -}}
    {{- end -}}
  {{- end -}}
  {{- $pods = append $pods $status -}}
{{- end -}}
{{- dict "exists" (not (empty $set)) "members" $members "state" (get $variables "ETCD_INITIAL_CLUSTER_STATE") "peerSecret" $peerSecret "size" $size "pods" $pods | toJson -}}
{{- end -}}

{{/*
Whether Helm has no access to Kubernetes, as in `helm template`. Such a render cannot keep a generated secret.
Even an empty list is an object, and Helm itself needs the permission to list Secrets.
*/}}
{{- define "quorate.isOffline" -}}
{{- if not (lookup "v1" "Secret" .Release.Namespace "") }}yes{{ end -}}
{{- end -}}

{{/* Whether nothing shows that the release has members or their volumes already. */}}
{{- define "quorate.isNew" -}}
{{- $live := include "quorate.live" . | fromJson -}}
{{- if not (or $live.exists (gt (int $live.size) 0) (eq .Values.initialClusterState "existing")) -}}
  {{- /* With access, this is an upgrade of an install that Kubernetes has rejected. */ -}}
  {{- if or (not .Release.IsUpgrade) (not (include "quorate.isOffline" .)) }}yes{{ end -}}
{{- end -}}
{{- end -}}

{{/*
The value of --initial-cluster-state. "existing" keeps pods that have lost their volumes from forming an empty cluster,
but also blocks the first one. An upgrade therefore sets it only if a cluster appears to have formed, and never unsets it.
*/}}
{{- define "quorate.initialClusterState" -}}
{{- $live := include "quorate.live" . | fromJson -}}
{{- $hasFormed := or (eq $live.state "existing") (has "ready" $live.pods) -}}
{{- if not $live.exists -}}
  {{- /* Without access to Kubernetes, "new" is safe only with autoRejoin, which first asks every peer for its data. */ -}}
  {{- $hasAccess := lookup "v1" "Service" .Release.Namespace (printf "%s-headless" (include "quorate.name" .)) -}}
  {{- $hasFormed = or (gt (int $live.size) 0) (and (not $hasAccess) (eq (toString .Values.autoRejoin) "false")) -}}
{{- else if and (gt (int .Values.replicaCount) (int $live.size)) (without $live.pods "pending") -}}
  {{- /* After `member add`, a cluster can lack a quorum, and so a ready pod, until the new member starts. */ -}}
  {{- $hasFormed = true -}}
{{- end -}}
{{- /* A single member without a volume restarts empty and has no cluster to join. */ -}}
{{- $isEphemeral := and (eq (int .Values.replicaCount) 1) (not .Values.persistence.enabled) -}}
{{- .Values.initialClusterState | default (ternary "existing" "new" (and .Release.IsUpgrade $hasFormed (not $isEphemeral))) -}}
{{- end -}}

{{/*
Whether this upgrade may need the operator to delete the pods. Kubernetes replaces one pod and waits until it is ready,
which takes a quorum.
*/}}
{{- define "quorate.isStalled" -}}
{{- $pods := without (include "quorate.live" . | fromJson).pods "missing" -}}
{{- if and .Release.IsUpgrade (gt (len $pods) 1) (not (has "ready" $pods)) }}yes{{ end -}}
{{- end -}}
