"""INFO, ROLE and CONFIG GET, answered in the client's worker (docs/internals/clients.md).

The router runs them inside MULTI and scripts, at shard ports, and for the INFO sections that `all`
leaves out. It collects statistics only when a worker asks, and a request says how old they may be.
"""
