"""Implements the data structures that hold values, without any command handling.

Each has a `check()` of its invariants, and the tests compare it with a plain-Python model.
"""
