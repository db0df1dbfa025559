"""The benchmarks. bench/README.md says what each is for."""
