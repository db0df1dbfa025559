"""Three nodes of Redan compared with three of etcd."""
