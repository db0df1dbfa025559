"""Redan compared with redis-server: the sections of ``python -m bench.redis``."""
