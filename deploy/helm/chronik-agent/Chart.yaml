apiVersion: v2
name: chronik-agent
description: A clustered server, such as etcd, with a sidecar that bootstraps, resizes and repairs its cluster
version: 0.11.0
appVersion: 0.11.0
# Native sidecar containers are on by default since 1.29.
kubeVersion: ">=1.29.0-0"
