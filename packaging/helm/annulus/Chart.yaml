apiVersion: v2
name: annulus
description: A sharded, replicated key-value store
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
annotations:
  # The protocol of appVersion. The chart refuses an upgrade while nodes of another one run.
  annulus/protocol: "12"
