"""Moves slots and their keys out of a shard, or into it, during a slot migration."""
