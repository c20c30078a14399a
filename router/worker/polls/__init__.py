"""Answers INFO, ROLE and CONFIG GET in the client's worker process, to spare the router.

The worker caches the stats for INFO, and asks the router for new ones only when they are too old.

The router still answers these calls itself:

- those in a MULTI or a script;
- those from a client that is connected to a shard's own port, in cluster mode;
- INFO for a section that must be requested by name, such as `debug`.

See docs/internals/clients.md.
"""
