# Admits only pods with the label etcd-client=true as clients, because the etcd of etcd.yaml has no password.
# Generated from deploy/helm/chronik-agent by deploy/kubernetes/generate. Do not edit.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "etcd"
  labels:
    app: etcd
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: chronik-agent
    app.kubernetes.io/version: 0.11.0
spec:
  podSelector:
    matchLabels:
      app: "etcd"
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app: "etcd"
    - from: [{"podSelector":{"matchLabels":{"etcd-client":"true"}}}]
      ports: [{port: 2379}]
    - from: [{"namespaceSelector":{}}]
      ports: [{port: 7948}]
