{{- $name := include "chronik.name" . }}
{{- $annotations := merge (dict "chronik-agent/installation" (include "chronik.installation" .)) ((.Values.backup).serviceAccountAnnotations | default dict) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "chronik.metadata" (list . "-agent" (dict "annotations" $annotations)) | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "chronik.metadata" (list . "-agent") | nindent 2 }}
rules:
  # To discover the other agents.
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
  # To follow the replicas and their ordinals.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [get]}
  {{- if include "chronik.store" . }}
  {{- $start := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "ordinals" "start" 0 }}
  {{- $pods := list }}
  {{- range max (include "chronik.replicas" .) .Values.bootstrapExpect | int | until }}{{ $pods = append $pods (print $name "-" (add $start .)) }}{{ end }}
  # An empty pod that its store holds back never becomes ready, so it does not wait for its turn in a rollout.
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get, delete]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "chronik.metadata" (list . "-agent") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ print $name "-agent" | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ print $name "-agent" | quote }}}
{{- if (.Values.rbac).readNodes }}
{{- $metadata := omit (include "chronik.metadata" (list . (print "-agent." .Release.Namespace)) | fromYaml) "namespace" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{ toJson $metadata }}
rules:
  # To read the zones of the pods' nodes.
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $metadata.name }}}
subjects:
  - {kind: ServiceAccount, name: {{ print $name "-agent" | quote }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
