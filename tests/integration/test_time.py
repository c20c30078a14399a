"""Tests TIME, which a worker answers in native code instead of calling the Python handler."""

import time
from collections.abc import Callable

from tests.support.resp_client import RespClient


def test_time_is_the_clock_in_pipeline_order(connect: Callable[..., RespClient]) -> None:
    client = connect()
    assert client.call("CONFIG", "RESETSTAT") == b"+OK\r\n"
    before_us = time.time_ns() // 1000
    first, now, last = client.pipeline([["INCR", "n"], ["TIME"], ["INCR", "n"]])
    header, _, seconds, _, microseconds = now.split()
    assert (first, header, last) == (b":1\r\n", b"*2", b":2\r\n")
    assert before_us <= int(seconds) * 10**6 + int(microseconds) <= time.time_ns() // 1000
    assert b"cmdstat_time:calls=1," in client.call("INFO", "commandstats")
