"""Compares JSON commands with a model, including rollbacks and round trips through DUMP."""

from __future__ import annotations

import copy
import json
import math
import struct
from contextlib import suppress
from random import Random

import pytest

from shards.modules.json.document import Document, find_document
from shards.modules.json.path import compile_path
from tests.support.json_calls import WRITES, call_of, random_operands, random_steps, random_value
from tests.support.json_model import Model, RefusedError, dumps, path_text
from tests.support.resp_client import parse
from tests.support.rollbacks import new_shard, run_script
from tests.support.soak import scaled

ROOT = compile_path(b"$")
INLINE_CHARACTERS_MAX = 12_000  # Shard.call cannot return a reply that takes the bulk link


def assert_selects(shard, model, steps):
    path, expected = path_text(steps), dumps(model.values(steps))
    if len(expected) <= INLINE_CHARACTERS_MAX:
        text = parse(shard.call("JSON.GET", "k", path)).value
    else:
        texts = find_document(shard.keyspace, 0, b"k").texts(compile_path(path.encode()))
        text = b"[%b]" % b",".join(texts)
    assert dumps(json.loads(text)) == expected, path


def assert_matches(shard, model):
    """Assert that the JSON document at key "k" on `shard` equals `model`.

    They are compared as text, so member order and number types must match too.
    """
    document = find_document(shard.keyspace, 0, b"k")
    assert dumps(document.values(ROOT) if document else []) == dumps(model.top)
    if document is not None:
        document.check()
        assert_selects(shard, model, [])


def random_write(rng, model):
    """Apply a random write to the model. Return the command, and whether the model refused it."""
    name = rng.choice(WRITES) if model.top or rng.random() < 0.1 else "SET"
    steps = random_steps(rng, model.top[0] if model.top else None)
    if not steps and name in ("SET", "MERGE", "DEL", "CLEAR") and rng.random() < 0.7:
        steps = random_steps(rng, model.top[0] if model.top else None)
    operands = random_operands(rng, name, edges=True)
    try:
        model.apply(name, steps, operands)
    except RefusedError:
        return call_of(name, "k", steps, operands), True
    return call_of(name, "k", steps, operands), False


@pytest.mark.parametrize("seed", range(scaled(6, 300)))
def test_random_commands_match_the_model(seed):
    rng, model, shard = Random(seed), Model(), new_shard()
    for _ in range(250):
        if len(dumps(model.top)) > 30_000:
            model.top.clear()
            shard.call("DEL", "k")
        action = rng.random()
        if action < 0.12:
            commits = rng.random() < 0.3
            scratch = model if commits else copy.deepcopy(model)
            calls = [random_write(rng, scratch)[0] for _ in range(rng.randint(1, 6))]
            run_script(shard, calls, commit=commits)
        elif action < 0.16 and model.top:
            payload = parse(shard.call("DUMP", "k")).value
            assert shard.call("RESTORE", "other", 0, payload, "REPLACE") == b"+OK\r\n"
            assert shard.call("COPY", "other", "k", "REPLACE") == b":1\r\n"
        elif action < 0.35 and model.top:
            assert_selects(shard, model, random_steps(rng, model.top[0]))
        else:
            call, is_refused = random_write(rng, model)
            assert shard.call(*call).startswith(b"-") == is_refused, call
        assert_matches(shard, model)
    shard.keyspace.check()


@pytest.mark.parametrize("seed", range(scaled(2, 40)))
def test_an_object_keeps_its_order_as_it_gains_and_loses_its_index(seed):
    rng, model, shard = Random(seed), Model(), new_shard()
    model.apply("SET", [], [{"kept": 0}])
    shard.call("JSON.SET", "k", "$", dumps(model.top[0]))
    for growth in (0.9, 0.9, 0.5, 0.0, 0.0, 0.9):
        for _ in range(8):
            commits = rng.random() < 0.7
            scratch = model if commits else copy.deepcopy(model)
            calls = []
            for _ in range(30):
                members = [name for name in scratch.top[0] if name != "kept"]
                write = "SET", [f"m{rng.randrange(400)}"], [random_value(rng, 0, edges=True)]
                if members and rng.random() >= growth:
                    write = "DEL", [rng.choice(members)], []
                with suppress(RefusedError):
                    scratch.apply(*write)
                calls.append(call_of(write[0], "k", *write[1:]))
            run_script(shard, calls, commit=commits)
            assert_matches(shard, model)
        shard.keyspace.check()


def test_doubles_are_written_with_the_fewest_digits():
    rng = Random(1)
    numbers = [struct.unpack("<d", rng.randbytes(8))[0] for _ in range(3000)]
    numbers += [round(rng.uniform(-1, 1) * 10 ** rng.randint(-6, 17), n % 9) for n in range(9000)]
    numbers = [number for number in numbers if math.isfinite(number)]
    texts = Document.parse(dumps(numbers).encode()).texts(compile_path(b"$[*]"))
    for number, text in zip(numbers, texts, strict=True):
        if not 1e-5 <= abs(number) < 1e-4:  # in this range, only Python uses an exponent
            assert text.decode() == repr(number).replace("e+", "e").replace("e-0", "e-")
        assert float(text) == number
