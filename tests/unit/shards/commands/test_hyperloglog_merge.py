"""Tests PFMERGE on dense HyperLogLogs, where the merge code handles many registers at a time."""

from random import Random

from tests.support.handlers import Handlers

REGISTERS = 16384


def dense(registers):
    bits = sum(value << 6 * index for index, value in enumerate(registers))
    return b"HYLL" + bytes(11) + b"\x80" + bits.to_bytes(REGISTERS * 6 // 8, "little")


def test_a_merge_takes_the_maximum_of_every_register():
    random, shard = Random(1), Handlers()
    first, second = ([random.randrange(64) for _ in range(REGISTERS)] for _ in range(2))
    shard.run("MSET", "first", dense(first), "second", dense(second))
    assert shard.run("PFMERGE", "both", "first", "second") == b"+OK\r\n"
    expected = b"".join(b":%d\r\n" % max(pair) for pair in zip(first, second, strict=True))
    assert shard.run("PFDEBUG", "GETREG", "both") == b"*%d\r\n%b" % (REGISTERS, expected)
