apiVersion: v2
name: tsubame
description: A multi-threaded, Redis-compatible server, as a cluster, a replication group or one pod
type: application
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.27.0-0"
keywords: [redis, valkey, cache, database]
