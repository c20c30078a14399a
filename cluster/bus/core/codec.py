"""Encodes and decodes Redis 7.2 cluster bus packets: a 2,256-byte header and a body, big-endian.

Unknown packet types and extensions are skipped, so later versions of Redis can be peers.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from cluster.bus.core import bitmap
from cluster.bus.core.packets import (
    Address,
    Body,
    Failure,
    Heartbeat,
    Kind,
    Packet,
    Publication,
    Update,
)

PACKET_BYTES_MAX: Final = 4 << 20
"""The packet size limit, which allows gossip about 16,384 nodes."""
PUBLICATION_BYTES_MAX: Final = 48 << 20
"""The size limit for a channel name plus its message, which must fit in one IPC control message."""
TEXT_BYTES_MAX: Final = 256
EPOCH_MAX: Final = 2**64 - 2**48
"""The highest accepted epoch. It leaves room for increments."""
NODE_ID: Final = re.compile("[0-9a-z]{40}")

SIGNATURE: Final = b"RCmb"
VERSION: Final = 1
HEADER: Final = struct.Struct(">4sI4H3Q40s2048s40s46sH30x3H2B2x")
_PREFIX: Final = struct.Struct(">4sIH2xH")
_GOSSIP: Final = struct.Struct(">40s2I46s4H2x")
_EXTENSION: Final = struct.Struct(">IH2x")
_BAN: Final = struct.Struct(">40sQ")
_UPDATE: Final = struct.Struct(">Q40s2048s")
_LENGTHS: Final = struct.Struct(">2I")
_PAUSED, _FORCED, _EXTENDED = 1, 2, 4
_HOSTNAME, _NAME, _FORGOTTEN, _SHARD_ID = range(4)
_UNSAFE: Final = re.compile(r"""[^!-~]|[,="'\\]""")


class PacketError(Exception):
    """A peer sent an invalid packet, and the connection to it must be closed."""


def sanitize(text: str) -> str:
    """Truncate text, and replace with "_" any character unsafe in CLUSTER NODES or a log line.

    The result is also safe for the nodes file.
    """
    return _UNSAFE.sub("_", text[:TEXT_BYTES_MAX])


class Parser:
    """Splits one connection's byte stream into packets. Buffers at most one incomplete packet."""

    __slots__ = ("buffer",)

    def __init__(self) -> None:
        self.buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[Packet]:
        """Yield the packets that `data` completes. Raises PacketError."""
        buffer = self.buffer
        buffer += data
        while len(buffer) >= _PREFIX.size:
            signature, length, version, kind = _PREFIX.unpack_from(buffer)
            if signature != SIGNATURE or length < HEADER.size:
                raise PacketError("bad message length or signature")
            limit = PACKET_BYTES_MAX
            if kind in (Kind.PUBLISH, Kind.PUBLISHSHARD):
                limit = HEADER.size + _LENGTHS.size + PUBLICATION_BYTES_MAX
            if length > limit:
                raise PacketError(f"a packet of {length} bytes exceeds the limit of {limit}")
            if len(buffer) < length:
                return
            frame = bytes(buffer[:length])
            del buffer[:length]
            if version == VERSION:
                yield decode(frame)


def decode(frame: bytes) -> Packet:
    """Parse one complete packet. Raises PacketError."""
    fields = HEADER.unpack_from(frame)
    port, kind, count, current_epoch, config_epoch, offset, sender, slots = fields[3:11]
    primary, ip, extensions, other_port, bus_port, flags, down, options = fields[11:]
    try:
        body = _decode_body(
            kind, frame[HEADER.size :], count, extensions if options & _EXTENDED else 0
        )
    except struct.error:
        raise PacketError(f"wrong length for a packet of type {kind}") from None
    return Packet(
        kind,
        _node_id(sender),
        _address(ip, port, other_port, bus_port),
        flags,
        _node_id(primary) if any(primary) else "",
        _epoch(current_epoch),
        _epoch(config_epoch),
        offset if offset < 2**63 else 0,
        bitmap.decode(slots),
        bool(down),
        bool(options & _PAUSED),
        bool(options & _FORCED),
        body,
    )


def _decode_body(kind: int, data: bytes, count: int, extensions: int) -> Body:
    match kind:
        case Kind.PING | Kind.PONG | Kind.MEET:
            return _decode_heartbeat(data, count, extensions)
        case Kind.PUBLISH | Kind.PUBLISHSHARD:
            channel_bytes, message_bytes = _LENGTHS.unpack_from(data)
            middle = _LENGTHS.size + channel_bytes
            if middle + message_bytes != len(data):
                raise PacketError("wrong length for a published message")
            return Publication(data[_LENGTHS.size : middle], data[middle:])
        case Kind.FAIL:
            return Failure(_node_id(data))
        case Kind.UPDATE:
            epoch, owner, slots = _UPDATE.unpack(data)
            return Update(_node_id(owner), _epoch(epoch), bitmap.decode(slots))
        case Kind.AUTH_REQ | Kind.AUTH_ACK | Kind.MFSTART if data:
            raise PacketError(f"unexpected body in a packet of type {kind}")
    return None


def _decode_heartbeat(data: bytes, count: int, extensions: int) -> Heartbeat:
    at = count * _GOSSIP.size
    body = Heartbeat(
        [
            (_node_id(node), _address(ip, port, other, bus), flags, ping, pong)
            for node, ping, pong, ip, port, bus, flags, other in _GOSSIP.iter_unpack(data[:at])
        ]
    )
    for _ in range(extensions):
        length, kind = _EXTENSION.unpack_from(data, at)
        if length < _EXTENSION.size or length % 8:
            raise PacketError(f"invalid extension length {length}")
        value = data[at + _EXTENSION.size : at + length]
        at += length
        if kind == _HOSTNAME:
            body.hostname = _text(value)
        elif kind == _NAME:
            body.name = _text(value)
        elif kind == _SHARD_ID:
            body.shard_id = _node_id(value)
        elif kind == _FORGOTTEN:
            node, seconds = _BAN.unpack(value)
            body.forgotten[_node_id(node)] = seconds
    if at != len(data):
        raise PacketError("gossip and extensions do not match the packet length")
    return body


@lru_cache(maxsize=4096)
def _node_id(data: bytes) -> str:
    text = data.decode("latin-1")
    if not NODE_ID.fullmatch(text):
        raise PacketError("invalid node ID")
    return text


@lru_cache(maxsize=4096)
def _address(ip: bytes, port: int, other_port: int, bus_port: int) -> Address:
    return Address(_text(ip[:-1]), port, other_port, bus_port)


def _text(data: bytes) -> str:
    return sanitize(data.partition(b"\0")[0].decode("latin-1"))


def _epoch(epoch: int) -> int:
    if epoch > EPOCH_MAX:
        raise PacketError("epoch out of range")
    return epoch


def encode(packet: Packet) -> bytes:
    parts: list[bytes] = []
    count = extensions = 0
    match packet.body:
        case Heartbeat() as body:
            parts = [
                _GOSSIP.pack(node.encode(), ping, pong, ip.encode(), port, bus, flags, other)
                for node, (ip, port, other, bus), flags, ping, pong in body.gossip
            ]
            count = len(parts)
            for kind, value in _extensions(body):
                padded = value + bytes(-len(value) % 8)
                parts.append(_EXTENSION.pack(_EXTENSION.size + len(padded), kind) + padded)
                extensions += 1
        case Publication(channel, message):
            parts = [_LENGTHS.pack(len(channel), len(message)), channel, message]
        case Failure(failed):
            parts = [failed.encode()]
        case Update(owner, epoch, slots):
            parts = [_UPDATE.pack(epoch, owner.encode(), bitmap.encode(slots))]
    header = HEADER.pack(
        SIGNATURE,
        HEADER.size + sum(map(len, parts)),
        VERSION,
        packet.address.port,
        packet.kind,
        count,
        packet.current_epoch,
        packet.config_epoch,
        packet.offset,
        packet.sender.encode(),
        bitmap.encode(packet.slots),
        packet.primary.encode(),
        packet.address.ip.encode(),
        extensions,
        packet.address.other_port,
        packet.address.bus_port,
        packet.flags,
        packet.cluster_down,
        packet.paused * _PAUSED | packet.forced * _FORCED | bool(extensions) * _EXTENDED,
    )
    return b"".join([header, *parts])


def _extensions(body: Heartbeat) -> Iterator[tuple[int, bytes]]:
    if body.hostname:
        yield _HOSTNAME, body.hostname.encode() + b"\0"
    if body.name:
        yield _NAME, body.name.encode() + b"\0"
    for node, seconds in body.forgotten.items():
        yield _FORGOTTEN, _BAN.pack(node.encode(), seconds)
    if body.shard_id:
        yield _SHARD_ID, body.shard_id.encode()
