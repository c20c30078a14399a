"""Moves whole slots between shards: on request, to rebalance, or to co-locate hot keys."""
