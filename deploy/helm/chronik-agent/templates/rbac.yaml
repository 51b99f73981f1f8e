apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "chronik.metadata" (list . "-agent") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "chronik.metadata" (list . "-agent") | nindent 2 }}
rules:
  # To discover the other agents.
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
  # To follow the number of replicas.
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ quote .Release.Name }}], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "chronik.metadata" (list . "-agent") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ print .Release.Name "-agent" | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ print .Release.Name "-agent" | quote }}}
