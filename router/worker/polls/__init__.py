"""INFO, ROLE and CONFIG GET, answered in the client's worker (docs/internals/polling.md)."""
