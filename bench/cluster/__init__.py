"""Benchmarks of the cluster bus: `python -m bench.cluster --help`."""
