"""Tests the rules for declaring a command's cross-shard strategy.

The strategy says how the command runs when its keys are on several shards.
"""

import pytest

from protocol.commands import DeclarationError, F, Keys, Place, Request, Response, command
from protocol.strategies import (
    AllOrNone,
    Compute,
    FanOut,
    FirstNonEmpty,
    InPlace,
    Local,
    Move,
    Nondeterministic,
    PerKey,
    PerStream,
    Rename,
    Selection,
    Stepwise,
    Survey,
    Validated,
)
from protocol.strategy_rules import check_references

SEVERAL = [(Keys(1), Keys(2)), Keys(1, -1), Keys(1, 2), Keys(2, count_at=1)]


def declare(arity=-2, **options):
    def handler():
        """Do nothing. This docstring exists because every handler must have one."""

    return command("NEW", arity=arity, **options)(handler).commands[0]


@pytest.mark.parametrize("keys", SEVERAL)
def test_a_multi_key_write_needs_a_strategy(keys):
    with pytest.raises(DeclarationError, match="NEW: a multi-key write needs a strategy"):
        declare(flags=F.WRITE, keys=keys)


@pytest.mark.parametrize("keys", SEVERAL)
def test_a_multi_key_read_computes_by_default(keys):
    assert declare(flags=F.READONLY, keys=keys).cross == Compute()


def test_a_single_key_write_needs_no_strategy():
    assert declare(flags=F.WRITE, keys=Keys(1)).cross is None


def test_per_key_sets_the_policies_that_clients_see():
    declared = declare(flags=F.WRITE, keys=Keys(1, -1), cross=PerKey(merge=Response.AGG_SUM))
    assert (declared.request, declared.response) == (Request.MULTI_SHARD, Response.AGG_SUM)


ALL, PAIR = Keys(1, -1), (Keys(1), Keys(2))
SOURCES = Keys(2, -1, flags="RO access")
STORE = (Keys(1, flags="OW update"), SOURCES)
READS, BLOCKS = {"flags": F.READONLY}, {"flags": F.WRITE | F.BLOCKING}
SUM = Response.AGG_SUM


def move(type=b"list", **options):
    return Move(type, list, list, list, **options)


@pytest.mark.parametrize(
    ("cross", "keys", "options", "message"),
    [
        *((Compute(), keys, {}, "Compute writes at most one key") for keys in SEVERAL),
        (Compute(), (Keys(1, keyword="A"), Keys(1, keyword="B")), {}, "at most one key"),
        (Compute(), SOURCES, {}, "needs a destination"),
        (Compute(), (Keys(1), Keys(2, flags="RO delete")), {}, "change an RO key"),
        (None, STORE, READS, "needs F.WRITE"),
        (Compute(), STORE, BLOCKS, "cannot block"),
        (Compute(), STORE, {"place": Place.ADMIN}, "Place.SHARD"),
        (Compute(event=b"x"), SOURCES, READS, "no destination"),
        (Compute(only_if=bool), STORE, {}, "needs selective"),
        (Compute(Selection.RANGE), STORE, {}, "only one source"),
        (Compute(Selection.RANGE), Keys(1), {}, "needs a source"),
        (Compute(Selection.RANGE), (Keys(1, flags="RW access"), SOURCES), {}, "cannot read"),
        (Compute(Selection.DIFFERENCE), STORE, {}, "set or zset"),
        (Compute, STORE, {}, "an instance"),
        (None, Keys(1), BLOCKS, "cannot block"),
        (None, (), {"place": Place.FANOUT}, "needs cross=FanOut"),
        (PerKey(), (), {}, "needs keys"),
        *((PerKey(), keys, {}, "one range") for keys in (PAIR, SOURCES, Keys(2, count_at=1))),
        (PerKey(), Keys(1, -2), {}, "must end with"),
        (PerKey(), ALL, {"arity": -3}, "allows one key"),
        (PerKey(Response.SPECIAL), ALL, {}, "cannot merge"),
        (Validated(b"GET"), PAIR, {}, "one range"),
        (Validated(b"GET"), ALL, READS, "needs F.WRITE"),
        (AllOrNone(max, max), STORE, {}, "one range"),
        (AllOrNone(max, max), ALL, READS, "needs F.WRITE"),
        (FirstNonEmpty(b"list"), Keys(1, -1, 2), {}, "adjacent"),
        (FirstNonEmpty(b"lists"), ALL, {}, "collection type"),
        (FirstNonEmpty(b"list"), ALL, {"arity": -3}, "accept one key"),
        (FirstNonEmpty(b"set"), Keys(1, -2), BLOCKS, "list or zset"),
        (FirstNonEmpty(b"list"), ALL, BLOCKS, "timeout"),
        (FirstNonEmpty(b"list"), Keys(2, count_at=1), BLOCKS, "timeout"),
        (FirstNonEmpty(b"list"), Keys(1, -2), {**BLOCKS, "verbatim": True}, "verbatim"),
        (move(), (Keys(2), Keys(3)), {"arity": 4}, "a source, a target"),
        (move(), PAIR, {**BLOCKS, "arity": 3}, "timeout"),
        (move(b"string"), PAIR, {"arity": 3}, "collection type"),
        (move(element_at=3), PAIR, {"arity": 3}, "element_at"),
        (move(b"set"), PAIR, {**BLOCKS, "arity": 4}, "pop a list"),
        (Rename(True), PAIR, {"arity": -3}, "nothing else"),
        (PerStream(), ALL, {}, "after STREAMS"),
        (FanOut(SUM), Keys(1), {}, "cannot have keys"),
        (FanOut(Response.SPECIAL), (), {}, "merge function"),
        (FanOut(SUM, slot_at=1, cursor_at=1), (), {}, "not both"),
        (FanOut(SUM, slot_at=2), (), {}, "mandatory"),
        (FanOut(SUM, cursor_at=1), (), {}, "cannot write"),
        (Local(), (), READS, "Place.SESSION"),
        (Local(), (), {"place": Place.SESSION}, "keys or write"),
        *(
            (one, PAIR, {}, "only one key")
            for one in (Nondeterministic(max), InPlace(), Stepwise())
        ),
        (Nondeterministic(max), Keys(1), {"verbatim": True}, "verbatim"),
    ],
)
def test_a_command_must_fit_its_strategy(cross, keys, options, message):
    with pytest.raises(DeclarationError, match=f"NEW: .*{message}"):
        declare(cross=cross, keys=keys, **{"flags": F.WRITE, **options})


@pytest.mark.parametrize(
    ("cross", "keys", "message"),
    [
        (Validated(b"NEW"), Keys(1, -1, 2), "has F.WRITE"),
        (move(replicated_as=b"TYPO"), PAIR, "undeclared command 'TYPO'"),
        (FanOut(SUM, partial="TYPO"), (), "undeclared"),
        (FanOut(SUM, survey=Survey(bool, "NEW", "TYPO")), (), "undeclared"),
    ],
)
def test_a_strategy_must_name_suitable_commands(cross, keys, message):
    declared = declare(arity=-3, flags=F.WRITE, keys=keys, cross=cross)
    with pytest.raises(DeclarationError, match=message):
        check_references(declared, {"NEW": declared})
