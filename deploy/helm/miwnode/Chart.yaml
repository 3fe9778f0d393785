apiVersion: v2
name: miwnode
description: Replicas of miwnode start, or of a program that embeds a node
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.31.0-0"
home: https://github.com/miwnode/miwnode/blob/main/docs/kubernetes.md
