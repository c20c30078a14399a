"""Runs `shardctl demo split`: a server adds and removes shards while a client keeps writing."""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections.abc import Iterator
from typing import Final

import click

from shardctl.common import render
from shardctl.common.client import Client, ProtocolError, ServerError, Target
from shardctl.common.status import take_status

KEYS: Final = 200_000
COUNTS: Final = (4, 1)
REST_SECONDS: Final = 5
PAUSE_SECONDS: Final = 0.001


class Visitor(threading.Thread):
    """Writes random keys over one connection, recording requests, errors and the slowest reply."""

    def __init__(self, target: Target) -> None:
        super().__init__(daemon=True)
        self._target = target
        self.requests = self.errors = 0
        self.slowest = 0.0

    def run(self) -> None:
        try:
            with Client(self._target) as client:
                while True:
                    self._write(client)
                    time.sleep(PAUSE_SECONDS)
        except OSError, ProtocolError:
            self.errors += 1

    def _write(self, client: Client) -> None:
        began = time.monotonic()
        try:
            client.call("SET", f"key:{random.randrange(KEYS)}", "visited")
        except ServerError:
            self.errors += 1
        self.requests += 1
        self.slowest = max(self.slowest, time.monotonic() - began)


def show_splits(target: Target) -> Iterator[None]:
    """Split and merge the server's shards endlessly, while a client keeps writing.

    The generator yields repeatedly between these changes, so that the caller can sleep or stop.
    """
    visitor = Visitor(target)
    with Client(target) as client:
        client.call_patiently("DEBUG", "POPULATE", str(KEYS))
        visitor.start()
        for count in itertools.cycle(COUNTS):
            until = time.monotonic() + REST_SECONDS
            _report(client, visitor)
            while time.monotonic() < until:
                yield
            # Force the change, as one client is too little load for `shards auto` to add shards.
            click.echo(f"\nDEBUG RESHAPE {count}")
            try:
                client.call_patiently("DEBUG", "RESHAPE", str(count))
            except ServerError as error:
                click.echo(str(error))


def _report(client: Client, visitor: Visitor) -> None:
    keys = [render.number(shard["keys"]) for shard in take_status(client).shards]
    click.echo(f"Keys per shard: {' | '.join(keys)}")
    click.echo(
        f"The client has sent {render.number(visitor.requests)} "
        f"requests, with {visitor.errors} errors; the slowest took {visitor.slowest * 1000:.0f} ms."
    )
    visitor.slowest = 0.0
