"""The gRPC API: the typed services of redan.kv.v1 and redan.cluster.v1, health and reflection."""
