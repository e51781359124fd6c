apiVersion: v2
name: cnm
description: A routed pod network for Kubernetes
version: 0.10.0
appVersion: 0.10.0
