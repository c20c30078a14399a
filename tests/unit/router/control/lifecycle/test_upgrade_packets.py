"""Tests that the format of the packets sent during a live upgrade stays compatible.

They are the only messages that pass between two versions of the server.
"""

from router.control.lifecycle.upgrade_new import Packet, pack, unpack

RELEASED = "listeners has_state wants_state state error pid version data since serves relieved"


def test_the_fields_of_released_versions_remain():
    assert Packet.__optional_keys__ >= set(RELEASED.split())


def test_a_packet_is_a_flat_json_object():
    assert pack(listeners=[], has_state=True) == b'{"listeners": [], "has_state": true}'
    assert unpack(b'{"since": 1.5}') == {"since": 1.5}
