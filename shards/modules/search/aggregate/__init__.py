"""Implements FT.AGGREGATE. Each shard runs the first steps, and a merge of their rows the rest."""
