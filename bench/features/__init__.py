"""Benchmarks of single features. Each runs as ``python -m bench.features.NAME``."""
