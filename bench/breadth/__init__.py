"""What every kind of operation costs on each interface, beside Redis and etcd: ``python -m bench.breadth``."""
