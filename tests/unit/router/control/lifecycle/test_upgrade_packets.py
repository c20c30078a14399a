"""Tests that the format of the packets sent during a live upgrade stays compatible.

They are the only messages that pass between two versions of the server.
"""

import select
import socket

import pytest

from router.common.listeners import ListenError
from router.config import Config
from router.control.lifecycle.upgrade_new import Packet, Predecessor, UpgradeError, pack, unpack

RELEASED = "listeners has_state wants_state state error pid version data since serves relieved"


def test_the_fields_of_released_versions_remain():
    assert Packet.__optional_keys__ >= set(RELEASED.split())


def test_a_packet_is_a_flat_json_object():
    assert pack(listeners=[], has_state=True) == b'{"listeners": [], "has_state": true}'
    assert unpack(b'{"since": 1.5}') == {"since": 1.5}


@pytest.fixture
def channel():
    """The old server's end, and the new one's."""
    old, new = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with old, new:
        yield old, new


def test_a_server_that_cannot_send_its_settings_is_not_replaced(channel):
    old, new = channel
    old.send(pack(listeners=[]))
    with pytest.raises(UpgradeError, match=r"older than shardis 0\.10\.0"):
        Predecessor(new).fetch_state()


def test_a_server_that_does_not_describe_its_snapshot_gets_its_data_back(channel):
    old, new = channel
    old.send(pack(listeners=[], has_state=True))
    old.send(pack(since=1.5))
    with pytest.raises(ListenError):
        Predecessor(new).wait_for_turn(Config())
    assert "version" in unpack(old.recv(4096))
    assert not select.select([old], [], [], 0)[0], "it would take any packet for success"
