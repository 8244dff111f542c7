apiVersion: v2
name: tsubame
description: A cluster or a replication group of Tsubame, a multi-threaded, Redis-compatible server
type: application
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.27.0-0"
keywords: [redis, valkey, cache, database]
