"""Supplies module options to a replay, and notes which ones it had to assume.

Redis logs a write such as TS.ADD without the configured defaults that it used, and so does the
replication stream of shardis 0.4.0. This module needs the compiled extensions.
"""

from __future__ import annotations

from typing import Any, Final

import click

from shardctl.storage.replay_option import known_settings
from shards.execution.batch.replay import Replay
from shards.lane.context import Context, Settings

OVERRIDDEN_BY: Final = {
    "ts-compaction-policy": (),
    "ts-retention-policy": (b"RETENTION",),
    "ts-duplicate-policy": (b"DUPLICATE_POLICY", b"ON_DUPLICATE", b"TS.ALTER"),
    "ts-chunk-size-bytes": (b"CHUNK_SIZE",),
    "ts-encoding": (b"ENCODING", b"UNCOMPRESSED"),
    "ts-ignore-max-time-diff": (b"IGNORE",),
    "ts-ignore-max-val-diff": (b"IGNORE",),
    "bf-error-rate": (b"ERROR", b"BF.RESERVE"),
    "bf-initial-size": (b"CAPACITY", b"BF.RESERVE"),
    "bf-expansion-factor": (b"EXPANSION", b"NONSCALING"),
    "cf-initial-size": (b"CAPACITY", b"CF.RESERVE"),
    "cf-bucket-size": (b"BUCKETSIZE",),
    "cf-expansion-factor": (b"EXPANSION",),
    "cf-max-iterations": (b"MAXITERATIONS",),
}
"""By directive: the words that make a command independent of it, although its parser reads it."""


class ReplaySettings(Settings):
    context: Context
    replay: Replay

    def __init__(self) -> None:
        super().__init__({})
        known, values = known_settings(), vars(self)
        for name, value in known.items():
            attribute = name.replace("-", "_")
            values[attribute] = value.encode() if type(values.get(attribute)) is bytes else value
        # Without these attributes, each read goes through __getattr__.
        self._defaults = {
            name: values.pop(name.replace("-", "_")) for name in OVERRIDDEN_BY if name not in known
        }
        self._assumed: set[str] = set()

    def __getattr__(self, attribute: str) -> Any:
        if (name := attribute.replace("_", "-")) not in self._defaults:
            raise AttributeError(attribute)
        if name not in self._assumed and (running := self.replay.running):
            request, key = running[0].upper(), running[1]
            is_stated = any(b"\n%b\r" % word in request for word in OVERRIDDEN_BY[name])
            # Only the duplicate policy also applies to existing keys: the series of an older Redis.
            if not is_stated and (name == "ts-duplicate-policy" or not self.context.exists(key)):
                self._assumed.add(name)
        return self._defaults[name]

    def warn(self) -> None:
        """Print the defaults that the replay depended on. A command names each only once."""
        assumed = {
            name: value.decode() if isinstance(value, bytes) else value
            for name, value in self._defaults.items()
            if name in self._assumed and name not in known_settings()
        }
        known_settings().update(assumed)
        if assumed:
            click.echo(
                "Warning: the replayed writes depend on module options that were not logged. "
                f"Assumed: {' '.join(f'{name}={value}' for name, value in assumed.items())}\n"
                "If their server had other values, repeat this command with --setting NAME=VALUE, "
                "and configure them on any server that loads a restored AOF.",
                err=True,
            )
