"""Delivers what the server pushes to clients: pub/sub, invalidations and MONITOR output."""
