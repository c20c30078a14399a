"""Cluster metadata: node identities, the slot map and rebalancing plans."""
