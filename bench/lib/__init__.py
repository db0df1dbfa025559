"""Shared by the benchmarks: servers and clusters as child processes, load generators, and result files."""
