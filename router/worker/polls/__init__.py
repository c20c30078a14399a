"""Answers INFO, ROLE and CONFIG GET in the client's worker (docs/internals/clients.md).

The router still runs these commands inside MULTI and scripts, on a shard's own port, and for the
sections that INFO ALL leaves out. The router collects stats only when a worker asks, and each
request says how old the stats may be.
"""
