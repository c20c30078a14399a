"""Benchmarks. `macro` compares whole servers, and its published results are in results/."""
