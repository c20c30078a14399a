"""Tests the limits on what the cluster bus buffers for connections from unknown peers."""

from __future__ import annotations

import asyncio
import struct
from random import Random
from unittest.mock import Mock

import pytest

from cluster.bus.core.model import Link, Table
from cluster.bus.core.packets import Kind
from cluster.bus.core.state import State
from cluster.bus.runtime import network
from cluster.bus.runtime.network import Network, TlsContexts, Wire

MIB = 1 << 20
LARGE_PACKET_HEAD = struct.pack(">4sIHHH", b"RCmb", 40 * MIB, 1, 0, Kind.PUBLISH)


async def strangers(count: int) -> list[Wire]:
    state = State(Table.create(Random(1)), Mock(), Mock(), Random(1))
    bus = Network(lambda: state, TlsContexts())
    wires = [Wire(bus, Link(0, inbound=True, established=True)) for _ in range(count)]
    for wire in wires:
        wire.link.connection = wire
        wire.data_received(LARGE_PACKET_HEAD)
    return wires


def test_a_connection_that_closes_inside_a_packet_keeps_no_buffer() -> None:
    (wire,) = asyncio.run(strangers(1))
    wire.data_received(bytes(MIB))
    assert wire.memory_bytes > MIB
    wire.connection_lost(None)
    wire.data_received(b"late")
    wire.send(b"late")
    assert wire.memory_bytes == 0


def test_the_limit_holds_between_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "STRANGER_BYTES_MAX", 4 * MIB)
    wires = asyncio.run(strangers(8))
    for wire in wires * 8:
        wire.data_received(bytes(MIB // 4))
        assert sum(one.memory_bytes for one in wires) <= 4 * MIB + network.UNCHECKED_BYTES_MAX
    assert not all(wire.link.closed for wire in wires)
