apiVersion: v2
name: shardis
description: Three Redis-compatible servers with automatic failover behind one address
version: 0.11.0
appVersion: "0.11.0"
# Sentinel runs as a native sidecar.
kubeVersion: ">=1.29.0-0"
