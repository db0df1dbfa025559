apiVersion: v2
name: redan
description: A key-value service with the Redis API and the guarantees of a consensus log
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.29.0-0"
keywords: [redis, key-value, raft, grpc, database]
annotations:
  artifacthub.io/category: database
  artifacthub.io/license: Apache-2.0
  artifacthub.io/operator: "false"
  artifacthub.io/prerelease: "true"
  artifacthub.io/changes: |
    - kind: changed
      description: Runs Redan 0.8.0, which has feature level 9
