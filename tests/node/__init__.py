"""A whole server as one Redis Cluster node: its data path, and the tools around it."""
