"""The reserved group of idempotent producers; see producers.pxd."""

GROUP: bytes
COUNTER_BASE: int
