{{/*
The settings whose defaults suit only a new cluster. They are chosen once, and kept in an annotation of the service account.
Without access to Kubernetes, as in `helm template`, the cluster may exist already.
*/}}
{{- define "chronik.installation" -}}
{{- $name := include "chronik.name" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $account := lookup "v1" "ServiceAccount" $namespace (print $name "-agent") -}}
{{- $kept := dig "metadata" "annotations" "chronik-agent/installation" "{}" $account | fromJson -}}
{{- $isConnected := include "chronik.isConnected" . -}}
{{- $isNew := false -}}
{{- if and $isConnected (not $account) (not .Values.patchOnly) -}}
  {{- $isNew = lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" $name) | empty -}}
  {{- include "chronik.refuseRename" . -}}
  {{- /* The generated Secrets outlive `helm uninstall`, so a new release on the same volumes is as protected as the last. */ -}}
  {{- $secret := lookup "v1" "Secret" $namespace (print $name "-admin") | default (lookup "v1" "Secret" $namespace (print $name "-gossip")) -}}
  {{- $kept = pick (dig "metadata" "annotations" "chronik-agent/installation" "{}" $secret | fromJson) "auth" "networkPolicy" -}}
{{- end -}}
{{- if $isNew }}{{ $kept = dict "compaction" "1h" "minDomains" 3 "autoDefrag" true "networkPolicy" true }}{{ end -}}

{{- $tls := .Values.tls -}}
{{- $checksClients := or (and $tls.auto (not $tls.allowPlain)) (and $tls.existingSecret $tls.clientAuth) -}}
{{- if kindIs "bool" (.Values.auth).enabled -}}
  {{- $_ := set $kept "auth" .Values.auth.enabled -}}
{{- else if and (eq .Values.preset "etcd") (not $checksClients) (not .Values.patchOnly) -}}
  {{- if $isNew }}{{ $_ := set $kept "auth" true }}{{ end -}}
  {{- if not $isConnected -}}
    {{- fail "without access to the cluster, the chart cannot tell whether etcd is new: set auth.enabled=true and server.existingSecret for a new cluster, or auth.enabled=false for one that runs without a password. For a preview, use --dry-run=server" -}}
  {{- end -}}
{{- end -}}
{{- if kindIs "bool" .Values.networkPolicy.enabled }}{{ $_ := set $kept "networkPolicy" .Values.networkPolicy.enabled }}{{ end -}}

{{- $compaction := (.Values.etcd).autoCompactionRetention -}}
{{- if not (kindIs "invalid" $compaction) }}{{ $_ := set $kept "compaction" (toString $compaction) }}{{ end -}}
{{- /* etcd does not start if a setting is both a flag and a variable. */ -}}
{{- if regexMatch "(?i)auto.compaction" (toJson .Values.server) -}}
  {{- if not (kindIs "invalid" $compaction) }}{{ fail "`server` already configures compaction: remove that, or etcd.autoCompactionRetention" }}{{ end -}}
  {{- $kept = omit $kept "compaction" -}}
{{- end -}}
{{- if kindIs "bool" (.Values.etcd).autoDefrag }}{{ $_ := set $kept "autoDefrag" .Values.etcd.autoDefrag }}{{ end -}}
{{- with .Values.spread.minDomains }}{{ $_ := set $kept "minDomains" . }}{{ end -}}
{{- /* Kept, so that an upgrade with the plain preset does not start 2.10.4 on newer data. */ -}}
{{- if hasPrefix "chronik-" .Values.preset }}{{ $_ := set $kept "chronikVersion" (trimPrefix "chronik-" .Values.preset) }}{{ end -}}
{{- $image := (.Values.server).image | default dict -}}
{{- $namesVersion := or (kindIs "string" $image) $image.tag $image.digest -}}
{{- if and (eq .Values.preset "chronik") (not $account) (not $namesVersion) (not .Values.patchOnly) -}}
  {{- fail "preset=chronik names no version: set preset=chronik-2.20.7 for a new cluster, or preset=chronik-2.10.4 for one that has run with the plain preset" -}}
{{- end -}}

{{- /* A lone pod bootstraps by itself. That ends with the first growth, after which it could start a second cluster. */ -}}
{{- $replicas := include "chronik.replicas" . | int -}}
{{- if and (eq $replicas 1) (or $isNew (and .Release.IsInstall (not $isConnected))) }}{{ $_ := set $kept "single" true }}{{ end -}}
{{- if gt $replicas 1 }}{{ $kept = omit $kept "single" }}{{ end -}}
{{- toJson $kept -}}
{{- end -}}

{{/* Empty if `lookup` cannot read the cluster. With --create-namespace, the release's namespace does not exist yet. */}}
{{- define "chronik.isConnected" -}}
{{- if lookup "v1" "ServiceAccount" .Release.Namespace (print (include "chronik.name" .) "-agent") }}true
{{- else if lookup "v1" "ServiceAccount" .Release.Namespace "default" }}true
{{- else if lookup "v1" "ServiceAccount" "default" "default" }}true
{{- end -}}
{{- end -}}

{{/* A parent chart is not checked, because it may be adding a second cluster. */}}
{{- define "chronik.refuseRename" -}}
{{- if and .Release.IsUpgrade (not (contains "/charts/" .Template.BasePath)) -}}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
    {{- $isOwn := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name -}}
    {{- if and $isOwn (ne .metadata.name (include "chronik.name" $)) -}}
      {{- fail (printf "the name %s would replace the cluster with an empty one: set fullnameOverride=%s" (include "chronik.name" $) .metadata.name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
