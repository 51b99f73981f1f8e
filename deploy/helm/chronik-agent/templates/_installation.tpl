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
{{- /* Kept, so that an upgrade with the plain preset keeps the version. */ -}}
{{- if hasPrefix "chronik-" .Values.preset }}{{ $_ := set $kept "chronikVersion" (trimPrefix "chronik-" .Values.preset) }}{{ end -}}
{{- if hasPrefix "chronik" .Values.preset }}{{ include "chronik.refuseOldChronik" (list . $kept.chronikVersion) }}{{ end -}}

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

{{/*
Takes the root context, and the version that this or an earlier preset has named. Without one, the data is that of 2.10.4.
The images count too, because a newer server cannot read the data of one that runs.
*/}}
{{- define "chronik.refuseOldChronik" -}}
{{- $root := first . -}}
{{- $version := last . | default "2.10.4" -}}
{{- $images := list (include "chronik.image" (list $root ($root.Values.server).image (print "chronik:" $version))) -}}
{{- range lookup "apps/v1" "StatefulSet" $root.Release.Namespace (include "chronik.name" $root) | dig "spec" "template" "spec" "containers" list -}}
  {{- if eq .name (($root.Values.server).container | default "chronik") }}{{ $images = append $images .image }}{{ end -}}
{{- end -}}
{{- if or (semverCompare "<2.12.0" $version) (regexMatch `:v?2\.1[01]\b` (join " " $images)) -}}
  {{- fail "Chronik before 2.12 is not supported, and the plain preset chronik stands for 2.10.4. For an existing release, keep the chart of 0.10.0, and move the messages as in \"Move to a new cluster\" in docs/servers/chronik.md. For a new cluster, name a version: set preset=chronik-2.23.11" -}}
{{- end -}}
{{- end -}}

{{/*
Chronik's pods of 0.10.0 become unready when another pod stops, and Kubernetes 1.37 then deletes them too.
A partition keeps them out of the rollout until their turn.
*/}}
{{- define "chronik.refuseUnsafeRollout" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "chronik.name" .) -}}
{{- $replicas := dig "spec" "replicas" 0 $running | int -}}
{{- $hasSharedProbe := dig "spec" "template" "spec" "containers" list $running | toJson | contains "health --for leader" -}}
{{- $deletesUnready := semverCompare ">=1.37.0-0" .Capabilities.KubeVersion.Version -}}
{{- $strategy := .Values.updateStrategy | default dict -}}
{{- $isPaced := or (eq (toString $strategy.type) "OnDelete") (ge (dig "rollingUpdate" "partition" 0 $strategy | int) (sub $replicas 1)) -}}
{{- if and $hasSharedProbe $deletesUnready (not $isPaced) -}}
  {{- fail (printf "this rollout would stop all pods at once: upgrade with updateStrategy.rollingUpdate.partition=%d, and lower that by one whenever all pods are available, as in \"Upgrade\" in docs/how-to/kubernetes.md" (sub $replicas 1)) -}}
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
