"""Implements FT.AGGREGATE, FT.CURSOR and FT.HYBRID.

Each shard runs the first steps of a pipeline. The worker merges their rows and runs the rest.
"""
