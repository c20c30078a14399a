"""Benchmarks of the built-in modules."""
