"""Parsing and validation of `sentinel-addresses`, `primary-port` and related directives."""

from __future__ import annotations

import pytest

from router.command_line import Finished, read_command_line
from router.config.endpoints import endpoints_of


def test_addresses_may_be_one_argument_or_several():
    words = ["--sentinel-group", "main", "--sentinel-addresses", "a.example:1 [::1]:2", "b:65535"]
    found = endpoints_of(read_command_line(words)["sentinel-addresses"])
    assert found == [("a.example", 1), ("::1", 2), ("b", 65535)]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("--sentinel-addresses a", "host:port"),
        ("--sentinel-addresses a:65536", "host:port"),
        ("--sentinel-addresses a:1 a:1", "without duplicates"),
        ("--sentinel-addresses a:1", "requires sentinel-group"),
        ("--handover-on-sigterm yes", "requires sentinel-group"),
        ("--sentinel-group main", "requires sentinel-addresses"),
        ("--primary-port 6379", "must differ"),
        ("--primary-port 6380 --cluster-enabled yes", "not allowed in cluster mode"),
    ],
)
def test_bad_settings_stop_the_start(options, reason, capsys):
    with pytest.raises(Finished) as finished:
        read_command_line(options.split())
    assert finished.value.show() == 1
    assert reason in capsys.readouterr().err
