"""Defines constants for SHARDIS.APPLY.

That internal command runs one shard's part of a batch of replicated commands.
"""

from __future__ import annotations

from typing import Final

APPENDS: Final = -1
"""A pseudo command ID for consecutive time series writes, such as TS.ADD, that run together.

Its args are a list of (command ID, args), one for each write.
See router/worker/replica/steps.py.
"""
APPLY: Final = b"SHARDIS.APPLY"
ORDERED: Final = b"ORDERED"
"""The SHARDIS.APPLY option that returns keyspace events and messages instead of publishing them."""
APPLIED: Final = b"*3\r\n$0\r\n\r\n*0\r\n*0\r\n"
"""SHARDIS.APPLY's usual reply, in which all three fields are empty."""
