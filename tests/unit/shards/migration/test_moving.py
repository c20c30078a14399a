"""Slot migration between two in-process shards. The test acts as the router."""

from __future__ import annotations

import asyncio
import time
from random import Random

import pytest

from actors.ipc.passage import PLACE_BYTES, Passage
from persistence.migration.transfer import item
from protocol.slots import SLOTS, key_slot, mask_of
from shards.commands.cluster import GIVES, TAKES
from shards.execution.scripts.scripts import ShardScripts
from shards.execution.undo.undo import Undo
from shards.inspect.digest import of_database
from shards.keyspace.keyspace import Keyspace
from shards.migration.moving import Kind
from tests.support.shard import run
from tests.support.sides import ALL, Pair, Side


@pytest.fixture
def pair() -> Pair:
    return Pair()


def fill(side: Side, keys: int = 300) -> None:
    for number in range(keys):
        side.call("SET", f"s{number}", number)
        side.call("RPUSH", f"l{number % 20}", number)
        side.call("HSET", f"h{number % 7}", number, "x" * number)
    side.call("EXPIRE", "s7", 1000)


def digest(side: Side) -> bytes:
    return of_database(side.shard.context)


def test_all_keys_arrive_and_are_seen_only_then(pair: Pair) -> None:
    fill(pair.source)
    before, size = digest(pair.source), pair.source.call("DBSIZE")
    pair.begin()
    pair.copy()
    assert pair.target.call("DBSIZE") == b":0\r\n"
    assert pair.target.call("KEYS", "*") == b"*0\r\n"
    assert pair.target.call("SCAN", 0) == b"*2\r\n$1\r\n0\r\n*0\r\n"
    assert pair.source.call("DBSIZE") == size
    pair.flip()
    assert digest(pair.target) == before
    assert (pair.target.call("DBSIZE"), pair.source.call("DBSIZE")) == (size, b":0\r\n")
    assert pair.target.call("TTL", "s7") == b":1000\r\n"
    pair.source.rest()
    for side in (pair.source, pair.target):
        side.shard.keyspace.check()


def test_what_has_gone_is_deleted_though_a_flushall_is_undone(pair: Pair) -> None:
    """Migrated keys are deleted from the source shard even if a FLUSHALL is rolled back meanwhile.

    Regression: the deletion found the database empty, and the rollback then restored the keys.
    """
    source = pair.source
    fill(source)
    pair.begin()
    pair.copy()
    pair.flip()
    keyspace, executor = source.shard.keyspace, source.shard.executor
    ticket = executor.lock_alone(lambda _: None)
    undo = Undo(keyspace)
    undo.begin()
    keyspace.flush(0)
    undo.end()
    for _ in range(5):
        source.soon.pop(0)()
    undo.put_back()
    executor.unlock(ticket)
    source.rest()
    assert asyncio.run(source.ask("slots-size", slots=ALL)) == 0
    assert source.call("DBSIZE") == b":0\r\n"


@pytest.mark.parametrize("seed", range(4))
def test_what_changes_meanwhile_arrives_as_it_is_in_the_end(pair: Pair, seed: int) -> None:
    chance = Random(seed)
    fill(pair.source, 2000)
    for number in range(3):
        pair.source.call("SET", f"long{number}", "y" * 300_000)
        pair.source.call("RPUSH", f"large{number}", *("z" * 500 for _ in range(400)))
    left = [300]

    def change() -> None:
        for _ in range(3 if left[0] > 0 else 0):
            left[0] -= 1
            number = chance.randrange(2000)
            pair.source.call(
                *chance.choice(
                    [
                        ("DEL", f"s{number}"),
                        ("APPEND", f"s{number}", "more"),
                        ("SET", f"new{number}", 1),
                        ("LPOP", f"l{number % 20}"),
                        ("RPUSH", f"large{number % 3}", number),
                        ("SETRANGE", f"long{number % 3}", number, "a"),
                    ]
                )
            )

    pair.begin()
    pair.copy(change)
    before = digest(pair.source)
    pair.copy()  # computing the digest marks lists as changed
    pair.flip()
    assert digest(pair.target) == before
    pair.target.shard.keyspace.check()


def test_it_is_sealed_with_the_last_keys_unless_some_are_locked(pair: Pair) -> None:
    fill(pair.source)
    pair.begin()
    pair.copy()
    pair.source.call("INCR", "s1")
    locks = pair.source.shard.executor.locks
    ticket = locks.ticket({b"s1": True}, 1, None)
    locks.request(ticket)
    found = pair.source.read(seals=True)
    assert found["keys"] == 1
    assert not found["sealed"]
    locks.release(ticket)
    assert pair.source.read(seals=True)["sealed"]
    assert pair.source.call("INCR", "s1").startswith(b"-")
    pair.source.ask("slots-unseal")
    assert pair.source.call("INCR", "s1") == b":3\r\n"


def test_it_is_not_sealed_under_an_exec_that_has_the_whole_shard(pair: Pair) -> None:
    """A shard does not hand over a migrating slot while an EXEC has locked the whole shard.

    Regression: it did so in the middle of the EXEC, and then refused the remaining commands.
    """
    pair.begin()
    pair.copy()
    executor = pair.source.shard.executor
    # An EXEC on the shard's own port takes this lock, which names no keys.
    ticket = executor.lock_alone(lambda granted: None)
    assert not pair.source.read(seals=True)["sealed"]
    executor.unlock(ticket)
    assert pair.source.read(seals=True)["sealed"]


def test_what_comes_too_late_does_nothing(pair: Pair) -> None:
    pair.source.call("SET", "k", 1)
    pair.begin()
    assert pair.source.ask("slots-read", place=0, seals=True, until=0.0) is None
    found = pair.source.read(seals=True)
    assert (found["keys"], found["sealed"]) == (1, True)
    assert pair.target.ask("slots-put", **found, until=0.0) is None
    assert pair.target.call("DBSIZE") == b":0\r\n"


def test_time_that_is_up_while_keys_are_read_leaves_the_slots_served(pair: Pair) -> None:
    times = iter([0.0, 2.0])  # before the keys are read, and after
    pair.source.moving._clock = lambda: next(times)
    pair.begin()
    assert not pair.source.ask("slots-read", place=0, seals=True, until=1.0)["sealed"]
    assert not pair.passage.is_sealed(0)
    assert pair.source.call("SET", "k", 1) == b"+OK\r\n"


def test_the_target_serves_with_the_last_keys_until_that_is_taken_back(pair: Pair) -> None:
    fill(pair.source)
    before, size = digest(pair.source), pair.source.call("DBSIZE")
    pair.begin()
    pair.copy()
    for _ in range(2):
        pair.seal()
        assert pair.source.call("GET", "s1").startswith(b"-")
        assert (pair.target.call("DBSIZE"), pair.source.call("DBSIZE")) == (size, b":0\r\n")
        assert digest(pair.target) == before
        for side in (pair.source, pair.target):
            side.ask("slots-unseal")
        assert pair.target.call("GET", "s1").startswith(b"-")
        assert (pair.target.call("DBSIZE"), pair.source.call("DBSIZE")) == (b":0\r\n", size)
        assert pair.source.call("SET", "s1", 1) == b"+OK\r\n"
    pair.flip()
    assert digest(pair.target) == before
    for side in (pair.source, pair.target):
        side.rest()
        side.shard.keyspace.check()


def test_sealing_a_slot_ends_only_the_watches_at_the_shard_port(pair: Pair) -> None:
    """Handing over a slot invalidates WATCHes only for clients of the shard's own cluster port.

    Clients of the server's main port keep theirs, which are registered on the target shard too.
    """
    watches = pair.source.shard.executor.watches
    watches.watch(1, 0, b"k")  # before any worker's run, so it counts as a port client
    pair.source.call("SHARDIS.WATCH", 2, "k")
    pair.begin()
    pair.copy()
    assert watches.unchanged(1)
    pair.seal()
    assert (watches.unchanged(1), watches.unchanged(2)) == (False, True)


def test_a_move_that_is_given_up_leaves_nothing_behind(pair: Pair) -> None:
    fill(pair.source)
    before = digest(pair.source)
    pair.begin()
    pair.copy()
    pair.source.ask("slots-stay")
    pair.target.ask("slots-drop", slots=ALL)
    pair.target.rest()
    asyncio.run(pair.target.ask("slots-await", slots=ALL))
    assert digest(pair.source) == before
    assert not any(pair.target.shard.keyspace.slot_size(0, slot) for slot in ALL)
    pair.target.shard.keyspace.check()


def test_after_a_flush_all_has_to_be_sent_anew(pair: Pair) -> None:
    fill(pair.source)
    pair.begin()
    pair.source.call("FLUSHALL")
    assert pair.source.read()["void"]
    assert not pair.source.read(seals=True).get("sealed")


def test_a_flush_at_the_target_takes_keys_that_had_come(pair: Pair) -> None:
    fill(pair.source)
    pair.begin()
    pair.copy()
    pair.target.call("FLUSHALL")
    nothing = {"place": 0, "bytes": 0, "cut": False, "sealed": False}
    assert not pair.target.ask("slots-put", **nothing)
    pair.begin()
    assert pair.target.ask("slots-put", **nothing)


def test_who_was_never_told_of_a_move_keeps_nothing(pair: Pair) -> None:
    """A target that restarted during a migration rejects the keys that are sent to it."""
    fill(pair.source)
    pair.source.ask("slots-leave", slots=ALL, keys=0)
    assert not pair.target.ask("slots-put", **pair.source.read())


def test_all_keys_of_a_slot_are_forgotten_however_many(pair: Pair) -> None:
    for database in range(2):
        pair.source.call("SELECT", database)
        for number in range(3000):
            pair.source.call("SET", f"{{tag}}{number}", number)
    slot = key_slot(b"tag")
    pair.source.moving.own(bytes(SLOTS))
    pair.source.rest()
    assert pair.source.shard.keyspace.slot_databases(slot) == []
    pair.source.shard.keyspace.check()


def test_keys_that_go_from_a_hidden_slot_by_themselves_are_counted_rightly(pair: Pair) -> None:
    """The background cleanup of a migrated slot deletes all its keys, even if some expire first."""
    keyspace = pair.source.shard.keyspace
    keys = [b"{tag}%d" % number for number in range(300)]
    for key in keys:
        pair.source.call("SET", key, 1, "EX", 100)
    pair.source.call("SET", "other", 1)
    pair.source.moving.own(mask_of([key_slot(b"other")]))
    for key in keys[:200]:
        assert keyspace.clear(0, key)
    keyspace.set_string(0, b"{tag}new", b"1")
    keyspace.set_string(1, b"{tag}new", b"1")
    assert (keyspace.size(0), keyspace.expiring_size(0)) == (1, 0)
    assert keyspace.random_key(0) == b"other"
    keyspace.check()
    for _ in range(20_000):  # steps are timed, so a slow machine may need one for each slot
        if pair.source.soon:
            pair.source.soon.pop()()
    assert not pair.source.soon
    assert keyspace.slot_databases(key_slot(b"tag")) == []
    keyspace.set_string(0, keys[0], b"1")  # as if the slot had moved back later
    assert keyspace.size(0) == 2
    keyspace.check()


def test_the_source_knows_which_slots_still_change(pair: Pair) -> None:
    fill(pair.source, 2000)
    pair.source.call("SET", "long", "y" * 3_000_000)
    pair.begin()
    pair.copy()
    assert pair.source.ask("slots-left") == []
    pair.source.call("INCR", "s1")
    pair.source.call("APPEND", "long", "z")
    assert pair.source.ask("slots-left") == sorted({key_slot(b"s1"), key_slot(b"long")})
    pair.copy()
    assert pair.source.ask("slots-left") == []
    pair.source.call("SET", "long", "y" * 3_000_000)
    assert pair.target.ask("slots-put", **pair.source.read())
    assert pair.source.ask("slots-left") == [key_slot(b"long")]  # only partly sent
    for number in range(1000):
        pair.source.call("INCR", f"s{number}")
    assert pair.source.ask("slots-left") == ALL


def test_few_keys_are_read_at_once_if_that_is_wanted(pair: Pair, monkeypatch) -> None:
    monkeypatch.setattr("shards.migration.moving.STEP_SECONDS", float("inf"))
    fill(pair.source)
    pair.source.ask("slots-leave", slots=ALL, keys=5)
    found = pair.source.read()
    assert 5 <= found["keys"] < 10
    assert pair.source.read(seals=True)["sealed"]


def test_what_is_too_long_for_the_passage_comes_in_parts(pair: Pair) -> None:
    """An element that is larger than the transfer buffer is migrated in chunks.

    Regression: one of over 64 MiB did not fit in the source shard's reply, and crashed that shard.
    """
    pair.source.call("RPUSH", "list", "y" * (3 * PLACE_BYTES), "z")
    before = digest(pair.source)
    pair.begin()
    parts = 1
    while (found := pair.source.read())["cut"]:
        assert (found["done"], found["bytes"]) == (False, PLACE_BYTES)
        assert pair.target.ask("slots-put", **found)
        parts += 1
    assert parts == 4
    assert pair.target.ask("slots-put", **found)
    pair.copy()
    pair.flip()
    assert digest(pair.target) == before


def test_what_was_cut_off_does_not_come_with_the_next_move(pair: Pair) -> None:
    pair.source.call("RPUSH", "list", "y" * (3 * PLACE_BYTES), "z")
    before = digest(pair.source)
    pair.begin()
    assert pair.target.ask("slots-put", **pair.source.read())
    pair.give_up()
    pair.begin()
    pair.copy()
    pair.flip()
    assert digest(pair.target) == before


def test_a_large_key_that_is_locked_is_copied_later(pair: Pair) -> None:
    """A migration does not copy a large key while a transaction has it locked.

    The transaction's change might be logged after the copy, and the target would apply it twice.
    """
    pair.source.call("RPUSH", "large", *("z" * 500 for _ in range(4000)))
    locks = pair.source.shard.executor.locks
    ticket = locks.ticket({b"large": True}, 1, None)
    locks.request(ticket)
    pair.begin()
    while not (found := pair.source.read())["listed"]:
        assert pair.target.ask("slots-put", **found)
    assert (found["bytes"], found["done"]) == (0, False)
    assert not pair.source.read(seals=True)["sealed"]
    locks.release(ticket)
    found = pair.source.read()
    assert not found["listed"], "commands would wait for all of it"
    assert pair.target.ask("slots-put", **found)
    pair.source.call("DEL", "large")
    pair.source.call("RPUSH", "large", *("y" * 500 for _ in range(4000)))
    found = pair.source.read()
    assert found["listed"], "it could be copied for ever"
    assert pair.target.ask("slots-put", **found)
    pair.source.call("LPOP", "large")
    pair.copy()
    pair.flip()
    assert pair.target.call("LLEN", "large") == b":3999\r\n"


def test_half_of_a_list_move_does_not_restart_the_copy(pair: Pair) -> None:
    """A cross-shard RPOPLPUSH does not restart the migration of the list that it pops from."""
    pair.source.call("RPUSH", "large", *("z" * 500 for _ in range(4000)))
    pair.begin()
    pair.copy()
    # Replicas get the whole RPOPLPUSH, but this shard runs only the pop and logs it in its AOF. The
    # migration's target can replay that pop on its copy of the list.
    whole = b"*3\r\n$9\r\nRPOPLPUSH\r\n$5\r\nlarge\r\n$1\r\no\r\n"
    pair.source.call("SHARDIS.PART", 1, whole, "SHARDIS.POP", "large", "RIGHT")
    assert pair.source.read(seals=True)["sealed"]


@pytest.mark.parametrize(
    "move", ["LMOVE l1 l2 LEFT right", "RPOPLPUSH l2 l1", "LMOVE l1 l1 LEFT RIGHT", "SMOVE s1 s2 7"]
)
def test_a_move_between_large_values_does_not_restart_their_copy(pair: Pair, move: str) -> None:
    for key in ("l1", "l2"):
        pair.source.call("RPUSH", key, *(f"{key}:{n:500}" for n in range(1000)))
    for key, first in (("s1", 0), ("s2", 20_000)):
        pair.source.call("SADD", key, *range(first, first + 20_000))
    pair.begin()
    pair.copy()
    assert not pair.source.call(*move.split()).startswith(b"-")
    before = digest(pair.source)
    found = pair.source.read(seals=True)
    assert found["sealed"]
    assert found["bytes"] < 2000
    assert pair.target.ask("slots-put", **found)
    pair.flip()
    assert digest(pair.target) == before


def begin_large(pair: Pair) -> None:
    """Create a 2 MB list named `large`, start migrating it, and transfer only its first chunk."""
    pair.source.call("RPUSH", "large", *("z" * 500 for _ in range(4000)))
    pair.begin()
    found = pair.source.read()
    assert item(pair.passage.read(0, found["bytes"]), 0)[2] == Kind.PIECE
    assert pair.target.ask("slots-put", **found)


def freed(keyspace: Keyspace) -> int:
    """Wait for the lazy-free thread to go idle, and return how many objects it has freed."""
    while keyspace.lazyfree_pending:
        time.sleep(0)
    return keyspace.lazyfreed


def test_a_large_value_that_does_not_come_is_freed_elsewhere(pair: Pair) -> None:
    """Regression: freeing millions of members after an aborted move blocked the shard for 1 s."""
    keyspace = pair.target.shard.keyspace
    keyspace.start_reaper()
    begin_large(pair)
    pair.give_up()
    assert freed(keyspace) == 0, "it was not worth it yet"
    used = keyspace.used_memory
    members = (word for number in range(3000) for word in (number, f"{number:0100}"))
    large = [("ZADD", "large", *members), ("SET", "large", "x" * 2_000_000)]
    for count, command in enumerate(large, 1):
        pair.source.call("DEL", "large")
        pair.source.call(*command)
        pair.begin()
        assert pair.target.ask("slots-put", **pair.source.read())
        pair.give_up()
        assert freed(keyspace) == count
        assert keyspace.used_memory == used


def test_a_transaction_has_the_whole_shard_while_a_large_key_comes(pair: Pair) -> None:
    """A large key's migration completes even if a transaction locks the whole target shard.

    Regression: the target dropped the large key, and every other key that it had received.
    """
    begin_large(pair)
    executor = pair.target.shard.executor
    ticket = executor.lock_alone(lambda _: None)
    assert ticket.granted
    assert pair.target.ask("slots-put", **pair.source.read())
    executor.unlock(ticket)
    pair.copy()
    pair.flip()
    assert pair.target.call("LLEN", "large") == b":4000\r\n"
    pair.target.shard.keyspace.check()


def test_keys_come_after_a_transaction_that_has_the_whole_shard(pair: Pair) -> None:
    """Migrating keys are not imported while a transaction has locked the whole target shard.

    Regression: its FLUSHALL was logged after the imported keys, so a restart lost them.
    """
    executor = pair.target.shard.executor

    async def scenario() -> None:
        ticket = executor.lock_alone(lambda _: None)
        coming = asyncio.ensure_future(pair.target.ask("slots-await", slots=ALL))
        for _ in range(10):
            await asyncio.sleep(0)
        assert not coming.done()
        executor.unlock(ticket)
        assert await coming == 0

    asyncio.run(scenario())


@pytest.mark.parametrize("is_undone", [False, True])
def test_a_flush_may_come_before_all_of_a_large_key(pair: Pair, is_undone: bool) -> None:
    target = pair.target
    begin_large(pair)
    undo = Undo(target.shard.keyspace)
    undo.begin()
    target.shard.keyspace.flush(0)
    undo.end()
    assert not target.ask("slots-put", **pair.source.read())
    pair.give_up()
    if is_undone:
        undo.put_back()
    else:
        undo.forget()
    target.rest()
    target.shard.keyspace.check()
    pair.begin()
    pair.copy()
    pair.flip()
    assert target.call("LLEN", "large") == b":4000\r\n"
    target.shard.keyspace.check()


def test_what_a_consumer_reads_again_counts_whatever_stands_before_its_group(pair: Pair) -> None:
    source = pair.source
    source.call("XGROUP", "CREATE", "large", "g", "0", "MKSTREAM")
    for number in range(300):
        source.call("XADD", "large", f"{number + 1}-0", "field", "x" * 1000)
    source.call("XREADGROUP", "GROUP", "g", "c", "COUNT", 3, "STREAMS", "large", ">")
    pair.begin()
    pair.copy()
    source.call("XREADGROUP", "COUNT", 3, "NOACK", "GROUP", "g", "c", "STREAMS", "large", "0")
    pending = source.call("XPENDING", "large", "g", "-", "+", 1)
    assert pending.endswith(b":2\r\n")  # the delivery count
    pair.copy()
    pair.flip()
    assert pair.target.call("XPENDING", "large", "g", "-", "+", 1).endswith(b":2\r\n")


def test_a_large_key_that_was_evicted_does_not_come_back_as_a_part(pair: Pair) -> None:
    pair.source.call("HSET", "large", *(number for number in range(40_000)))
    pair.begin()
    pair.copy()
    pair.seal()
    assert pair.target.shard.keyspace.clear(0, b"large")
    for side in (pair.source, pair.target):
        side.ask("slots-unseal")
    pair.source.call("HSET", "large", "a", "b")
    assert not pair.target.ask("slots-put", **pair.source.read())
    pair.give_up()
    pair.begin()
    pair.copy()
    pair.flip()
    assert pair.target.call("HLEN", "large") == b":20001\r\n"


@pytest.mark.parametrize("shrinks", [False, True])
def test_a_large_key_that_is_found_twice_is_sent_once(pair: Pair, shrinks: bool) -> None:
    """A migration sends a large key only once, even if its scan returns the key twice.

    Regression: the migration waited forever to forward the writes to such a key.
    """
    source = pair.source
    for side in (source, pair.target):
        side.shard.keyspace.tune(inline_bytes_max=1024)
    small = [f"{{tag}}{number}" for number in range(3900)]
    large = [f"{{tag}}L{number}" for number in range(200)]
    for key in small:
        source.call("SET", key, 1)
    for key in large:
        source.call("RPUSH", key, *range(10_000, 10_400))
    pair.begin()
    source.ask("slots-leave", slots=ALL, keys=1)
    leaving = source.moving._leaving
    assert leaving is not None
    while len(leaving.begun) < 59:  # at this point, the scan will return two of them again
        assert pair.target.ask("slots-put", **source.read())
    for key in large:
        source.call("LTRIM", key, 1, 1 if shrinks else -1)
    # Shrinking the hash table makes the scan repeat keys.
    source.call("DEL", *small)
    leaving.keys_at_once = len(small)
    assert pair.copy_some(1000)
    assert leaving.is_done
    before = digest(source)
    pair.copy()  # computing the digest marks lists as changed
    pair.flip()
    assert digest(pair.target) == before


def test_a_log_may_have_keys_of_other_shards(pair: Pair) -> None:
    target = pair.target
    target.shard.executor.runner.set_slots(None)
    fill(target)
    target.shard.executor.runner.set_slots(target.moving.owned)
    assert (
        target.moving.forget_foreign()
        == len({key_slot(key) for key in target.shard.keyspace.keys(0)} or range(1))
        or target.call("DBSIZE") == b":0\r\n"
    )
    target.rest()
    assert not any(target.shard.keyspace.slot_size(0, slot) for slot in ALL)


def test_open_slots_are_laid_over_those_that_a_shard_owns() -> None:
    comes, goes, foreign = (key_slot(key) for key in (b"comes", b"goes", b"foreign"))
    owned = bytearray(b"\1" * SLOTS)
    owned[comes] = owned[foreign] = 0
    side = Side(bytes(owned), Passage())
    moving, keyspace = side.moving, side.shard.keyspace
    side.shard.executor.runner.set_slots(None)
    for key in ("comes", "goes", "foreign", "own"):
        side.call("SET", key, 1)
    moving.open({comes: False, goes: True})
    kept = moving.kept
    assert kept is not None
    assert (kept[comes], kept[goes], kept[foreign]) == (TAKES, GIVES, 0)
    assert moving.forget_foreign() == 1
    side.rest()
    assert sorted(keyspace.keys(0)) == [b"comes", b"goes", b"own"]
    # Meanwhile, another slot is migrated as a whole.
    own = key_slot(b"own")
    side.ask("slots-leave", slots=[own], keys=0)
    while not side.read()["done"]:
        pass
    assert side.read(seals=True)["sealed"]
    assert side.call("GET", "own").startswith(b"-")
    assert side.call("GET", "comes") == b"$1\r\n1\r\n"
    owned[own] = 0
    moving.own(bytes(owned))
    side.rest()
    # The importing slot gets its new owner before its importing state is cleared.
    owned[comes], owned[goes] = 1, 0
    side.call("DEL", "goes")
    moving.own(bytes(owned))
    moving.open({})
    side.rest()
    assert side.call("GET", "comes") == b"$1\r\n1\r\n"
    assert side.call("DBSIZE") == b":1\r\n"
    keyspace.check()


def test_a_set_may_lose_most_of_its_members_while_it_is_copied(pair: Pair) -> None:
    """A set migrates correctly even if SPOP removes most of its members during the copy.

    That is a risk because such an SPOP moves the remaining members into a new set, and frees the
    old one.
    """
    for number in range(3):
        pair.source.call("SADD", f"large{number}", *(f"member:{n}" for n in range(20_000)))
    pair.begin()
    for number in range(3):
        assert pair.target.ask("slots-put", **pair.source.read())
        pair.source.shard.send(run([["SPOP", f"large{number}", 19_900]]))
        pair.source.shard.parts()
    before = digest(pair.source)
    pair.copy()
    pair.flip()
    assert digest(pair.target) == before
    pair.target.shard.keyspace.check()


def test_what_a_script_does_not_replicate_arrives_all_the_same(pair: Pair) -> None:
    ShardScripts(pair.source.shard.executor.runner, 1 << 20).join(pair.source.shard.executor)
    pair.source.call("RPUSH", "large", *("z" * 500 for _ in range(4000)))
    pair.begin()
    assert pair.target.ask("slots-put", **pair.source.read())
    text = "redis.set_repl(redis.REPL_NONE) return redis.call('RPUSH', KEYS[1], 'a')"
    assert pair.source.call("EVAL", text, 1, "large") == b":4001\r\n"
    pair.copy()
    assert pair.source.call("EVAL", text, 1, "large") == b":4002\r\n"
    found = pair.source.read(seals=True)
    assert not found["sealed"]
    assert pair.target.ask("slots-put", **found)
    pair.copy()
    pair.flip()
    assert pair.target.call("LLEN", "large") == b":4002\r\n"


def test_a_long_string_is_logged_once_where_it_comes(pair: Pair) -> None:
    logged: list[bytes] = []

    class Log:
        def record(self, _: int, __: int, ___: int, ____: int, data: bytes) -> None:
            logged.append(data)

    pair.source.call("SET", "long", "y" * 3_000_000)
    pair.target.shard.context.effects.attach(Log())
    pair.begin()
    pair.copy()
    assert {data.split(b"\r\n")[2] for data in logged} == {b"DEL", b"APPEND"}


@pytest.mark.slow
def test_an_argument_of_a_gigabyte_is_understood(pair: Pair) -> None:
    """A 1 GB write to a key that was already copied is too large to forward to the target.

    The migration must copy the key again instead.
    """
    pair.source.call("RPUSH", "large", *("z" * 500 for _ in range(4000)))
    pair.begin()
    pair.copy()
    context = pair.source.shard.context
    context.effects.begin(0, b"")
    context.propagate([b"RPUSH", b"large", bytes(10**9)])
    context.effects.end()
    assert pair.source.ask("slots-left") == [key_slot(b"large")]
