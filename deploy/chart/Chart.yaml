apiVersion: v2
name: cnm
description: A routed pod network for Kubernetes
version: 0.8.0
appVersion: 0.8.0
