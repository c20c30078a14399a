"""Addresses are split at their last colon."""

import pytest

from protocol.addresses import split_address


@pytest.mark.parametrize(
    ("address", "host", "port"),
    [
        ("example.com:6379", "example.com", "6379"),
        ("[::1]:7000", "::1", "7000"),
        ("::1:7000", "::1", "7000"),  # as CLUSTER NODES has it
        ("[fe80::1%eth0]:1", "fe80::1%eth0", "1"),
        (":0", "", "0"),
        ("6379", "", "6379"),
    ],
)
def test_an_address_is_split_into_its_host_and_port(address, host, port):
    assert split_address(address) == (host, port)
