"""Provides columns of values for search queries, and Cython loops over them.

This package does not use NumPy, so that workers (the processes that hold client connections) can
use it without loading NumPy.
"""
