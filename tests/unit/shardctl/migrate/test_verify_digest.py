"""Tests how `shardctl migrate` compares source and target values, using digests for strings."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from shardctl.migrate import verify
from shardctl.migrate.timeseries import TIME_SERIES
from shardctl.migrate.values import Decoder
from shardctl.migrate.vector_sets import is_same_element, read_elements
from shardctl.migrate.verify import JSON, Value, Verifier, _match, _set_digest
from tests.support.datasets import ask
from tests.support.shard import Shard


def digest(data):
    value = Value("string", -1, -1, len(data))
    _set_digest(value, data.decode("utf-8", "surrogateescape"))
    return value.digest


def test_binary_strings_are_compared_by_content():
    data = bytes(range(256))
    assert digest(data + b"\xfe") == digest(data + b"\xfe") != digest(data + b"\xff")


def document(text):
    ask(shard := Shard(), "JSON.SET", "key", "$", text)
    payload = ask(shard, "DUMP", "key").decode(errors="surrogateescape")
    contents, numbers = Decoder().document(payload)
    return Value(JSON, -1, -1, digest=hash(repr(contents)), numbers=numbers)


@pytest.mark.parametrize(
    ("other", "is_equal"),
    [
        ('[1286.528571428571, 9007199254740993, "0.5"]', True),
        ('[1286.52857, 9007199254740993, "0.5"]', False),
        ('[1286.5285714285712, 9007199254740992, "0.5"]', False),
        ('[1286.5285714285712, 9007199254740993, "0.50"]', False),
        ('[1286.5285714285712, 9007199254740993, "0.5", 0.0]', False),
    ],
)
def test_documents_may_differ_only_in_the_rounding_of_floats(other, is_equal):
    one = document('[1286.5285714285712, 9007199254740993, "0.5"]')
    assert _match(one, document(other)) == is_equal


class Played:
    """Answers a migration's commands from a shard in this process."""

    def __init__(self, *commands):
        self.shard = Shard()
        for command in commands:
            ask(self.shard, *command.split())

    def call_all(self, commands):
        return [as_text(ask(self.shard, *command)) for command in commands]

    pipeline = call_all


def as_text(reply):
    if isinstance(reply, list):
        return [as_text(one) for one in reply]
    return reply.decode(errors="surrogateescape") if isinstance(reply, bytes) else reply


class Series(Played):
    def __init__(self, machine, aggregator, result):
        rule = f"TS.CREATERULE raw rollup AGGREGATION {aggregator} 10"
        super().__init__("TS.ADD raw 100 1000", f"TS.ADD rollup 10 {result}", rule)
        self.machine = machine

    def info(self, section):
        return {"os": f"Linux 6.1 {self.machine}"}

    def read(self, monkeypatch):
        def replies(commands, sizes):
            return zip(commands, self.pipeline(commands.values()), strict=True)

        monkeypatch.setattr(verify, "measure", lambda _, keys: dict.fromkeys(keys, 1))
        monkeypatch.setattr(verify, "Budget", lambda _: SimpleNamespace(read=replies))
        values = {"rollup": Value(TIME_SERIES, -1, -1)}
        verify._read_dumps(self, values)
        return values["rollup"]


@pytest.mark.parametrize(
    ("machine", "aggregator", "one", "other", "outcome"),
    [
        ("aarch64", "twa", "1286.5285714285712", "1286.528571428571", "equal"),
        ("aarch64", "twa", "1286.5285714285712", "1286.52857", "different"),
        ("aarch64", "avg", "0", "1e-10", "different"),
        ("aarch64", "var.p", "2.5", "2.5", "equal"),
        ("aarch64", "std.s", "0", "1e-5", "partly compared"),
        ("x86_64", "std.s", "0", "1e-5", "different"),
    ],
)
def test_rollups_may_differ_only_by_rounding(monkeypatch, machine, aggregator, one, other, outcome):
    verifier, unread = Verifier.__new__(Verifier), {}
    source, verifier._target = Series(machine, aggregator, one), Series("x86_64", aggregator, other)
    verifier._link = SimpleNamespace(catch_up=lambda *_: None)
    verifier._read = lambda server, *_: {"rollup": server.read(monkeypatch)}
    differing = verifier._differing(source, 0, ["rollup"], unread)
    assert ("different" if differing else "partly compared" if unread else "equal") == outcome


@pytest.mark.parametrize("quantization", ["NOQUANT", "Q8", "BIN"])
@pytest.mark.parametrize(
    ("other", "is_equal"),
    [
        ("1.0000002 -2 3.0000005 a", True),
        ("1.01 -2 3 a", False),
        ("1 2 3 a", False),
        ("1 -2 3 a SETATTR {}", False),
        ("1 -2 3 b", False),
    ],
)
def test_vectors_may_differ_only_by_a_rounding_error(quantization, other, is_equal):
    servers = (Played(f"VADD k VALUES 3 {words} {quantization}") for words in ("1 -2 3 a", other))
    assert is_same_element(*(read_elements(one, "k", ["a"])["a"] for one in servers)) == is_equal
