"""Provides columns of values for search queries, and Cython loops over them.

They avoid NumPy, because workers (the processes that hold client connections) use them too.
"""
