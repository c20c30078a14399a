"""Produces what a primary sends: one stream of all shards' writes, and full sync snapshots."""
