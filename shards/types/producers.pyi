"""Defines the reserved consumer group that holds XADD IDMP state; see producers.pxd."""

GROUP: bytes
COUNTER_BASE: int
