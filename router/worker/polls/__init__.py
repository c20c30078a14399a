"""Answers INFO, ROLE and CONFIG GET in the client's worker (docs/internals/clients.md).

The router runs these commands instead if they come from a MULTI, a script, or a client that is
connected directly to a shard (in cluster mode). The router also answers INFO for sections that must
be requested by name, such as `debug`.

A worker fetches stats from the router on demand, and specifies how recent they must be.
"""
