"""Tests how shardctl follows the progress of a slot migration."""

from types import SimpleNamespace

import pytest

from shardctl.sharding import move


def test_a_lost_connection_is_not_reported_as_the_end_of_the_move():
    def call(*_):
        raise ConnectionError("the server closed the connection")

    with (
        pytest.raises(ConnectionError, match=r"closed the connection.*shardctl moves"),
        move.cancellable() as cancelled,
    ):
        move.watch(SimpleNamespace(call=call), lambda: ([1], True), cancelled, quiet=True)
