"""Three nodes of Redan compared with three of etcd (``python -m bench.cluster``), and election times."""
