"""The worker's dispatcher, with real sessions. The test acts as the shards."""

from __future__ import annotations

import random
import tracemalloc
from collections.abc import Sequence

import pytest

from protocol.reply import Reply
from sessions.core.push_state import Tracker
from tests.support.envelopes import (
    COUNTER_START,
    PART,
    PART_PARKED,
    REPLY_HEADER,
    RUN_BULK,
    RUN_INTERNAL,
    Part,
    flushed,
    forward,
    replies,
)
from tests.support.resp_client import encode
from tests.support.rig import Client, Rig, Shard, reply_to

MIB = 1 << 20
LOADING = b"-LOADING Redis is loading the dataset in memory\r\n"


@pytest.fixture
def rig() -> Rig:
    return Rig(3)


def test_commands_go_to_the_shard_of_their_key(rig: Rig) -> None:
    client = rig.client()
    for index, shard in enumerate(rig.shards):
        rig.send(client, ["SET", rig.key(index), "v"], ["MGET", rig.key(index), rig.key(index)])
        (run,) = shard.runs()
        assert len(run.commands) == 2
        length, offset, size, _, slot = run.commands[0]
        assert run.raw[:length][offset : offset + size] == rig.key(index)
        assert rig.dispatcher.shard_of(slot) == index


def test_one_message_for_each_shard_and_tick(rig: Rig) -> None:
    clients = [rig.client() for _ in range(5)]
    for client in clients:
        client.session.push(encode("GET", rig.key(0)) + encode("GET", rig.key(1)))
    rig.tick()
    assert [figures["messages"] for figures in rig.dispatcher.statistics()] == [1, 1, 0]
    assert [run.client for run in rig.shards[0].runs()] == [c.session.slot for c in clients]


def test_any_subset_of_many_shards_is_sent_to_and_read_from() -> None:
    rig, rng = Rig(130), random.Random(1)
    client = rig.client()
    keys = [rig.key(index) for index in range(130)]
    for chosen in [[63, 64], [129], [0, 128], *(rng.sample(range(130), 5) for _ in range(20))]:
        rig.send(client, *(["GET", keys[index]] for index in chosen))
        runs = {index: found for index in range(130) if (found := rig.shards[index].runs())}
        assert set(runs) == set(chosen)
        for index, (run,) in runs.items():
            rig.shards[index].answer(reply_to(run, b":%d\r\n" % index))
        rig.tick()
        assert client.take() == b"".join(b":%d\r\n" % index for index in chosen)


def test_a_run_carries_what_the_session_was_when_it_was_parsed(rig: Rig) -> None:
    client = rig.client()
    key = rig.key(0)
    rig.send(client, ["GET", key], ["SELECT", "3"], ["GET", key], ["HELLO", "3"], ["GET", key])
    runs = rig.shards[0].runs()
    assert [(run.database, run.resp) for run in runs] == [(0, 2), (3, 2), (3, 3)]
    assert {run.client_id for run in runs} == {client.session.id}


def test_keys_of_several_shards_are_the_hosts(rig: Rig) -> None:
    client = rig.client()
    rig.send(client, ["SINTER", rig.key(0), rig.key(0), rig.key(1)])
    assert [command.name for _, command, _ in rig.barriers] == ["SINTER"]


def test_a_new_slot_map_routes_what_is_parsed_from_then_on(rig: Rig) -> None:
    client = rig.client()
    key = rig.key(0)
    rig.send(client, ["GET", key])
    (run,) = rig.shards[0].runs()
    rig.shards[0].answer(reply_to(run, b"$-1\r\n"))
    rig.tick()
    rig.dispatcher.set_slots([(0, 16383, 2)])
    rig.send(client, ["GET", key])
    assert len(rig.shards[2].runs()) == 1


def test_an_internal_session_sends_all_to_its_shard(rig: Rig) -> None:
    client = rig.client()
    client.session.pinned = 2
    rig.send(client, ["SHARDIS.BORROW", rig.key(0), "parcel"])
    (run,) = rig.shards[2].runs()
    assert run.flags & RUN_INTERNAL


def test_long_pipelines_are_cut_into_runs(rig: Rig) -> None:
    client = rig.client()
    rig.send(client, *[["GET", rig.key(0)]] * 2500)
    runs = rig.shards[0].runs()
    assert [len(run.commands) for run in runs] == [1024, 1024, 452]
    assert [run.sequence - COUNTER_START for run in runs] == [0, 1, 2]


# Shard crashes


def test_unanswered_reads_of_a_dead_shard_get_loading_in_their_order(rig: Rig) -> None:
    client = rig.client()
    rig.send(client, ["GET", rig.key(1)], ["GET", rig.key(0)], ["GET", rig.key(0)], ["PING"])
    (run,) = rig.shards[1].runs()
    rig.dispatcher.shard_down(0)
    rig.tick()
    assert client.take() == b""
    rig.shards[1].answer(reply_to(run, b"$1\r\na\r\n"))
    rig.tick()
    assert client.take() == b"$1\r\na\r\n" + LOADING * 2 + b"+PONG\r\n"
    assert rig.in_flight(0) == 0
    assert rig.dispatcher.counts.errors == {b"LOADING": 2}


def test_a_read_that_was_answered_in_part_gets_loading_for_the_rest(rig: Rig) -> None:
    client = rig.client()
    rig.send(client, *[["GET", rig.key(0)]] * 3)
    (run,) = rig.shards[0].runs()
    rig.shards[0].answer(Part(run.client, run.sequence, b"$1\r\na\r\n", 1, PART_PARKED))
    rig.tick()
    rig.dispatcher.shard_down(0)
    rig.tick()
    assert client.take() == b"$1\r\na\r\n" + LOADING * 2


def test_a_small_batch_waits_for_the_answer_of_the_one_before(rig: Rig) -> None:
    rig.dispatcher.batch_bytes_kept_max = 8192
    first, second, third = rig.client(), rig.client(), rig.client()
    rig.send(first, ["GET", rig.key(0)])
    (run,) = rig.shards[0].runs()
    rig.send(second, ["GET", rig.key(0)])
    rig.send(third, ["GET", rig.key(0)])
    assert rig.shards[0].runs() == []
    rig.shards[0].answer(reply_to(run, b"$-1\r\n"))
    rig.tick()
    assert [run.client for run in rig.shards[0].runs()] == [
        second.session.slot,
        third.session.slot,
    ]


def test_a_large_batch_waits_for_nothing(rig: Rig) -> None:
    rig.dispatcher.batch_bytes_kept_max = 8192
    client = rig.client()
    rig.send(client, ["GET", rig.key(0)])
    assert len(rig.shards[0].runs()) == 1
    rig.send(client, ["SET", rig.key(0), b"v" * 9000])
    assert len(rig.shards[0].runs()) == 1


def test_strict_order_asks_one_shard_after_the_other(rig: Rig) -> None:
    rig.dispatcher.strict_order = True
    client = rig.client()
    rig.send(
        client, ["SET", rig.key(0), "v"], ["SET", rig.key(0), "w"], ["GET", rig.key(1)], ["PING"]
    )
    (run,) = rig.shards[0].runs()
    assert len(run.commands) == 2
    assert rig.shards[1].runs() == []
    rig.shards[0].answer(reply_to(run, b"+OK\r\n+OK\r\n"))
    rig.tick()
    rig.tick()
    (run,) = rig.shards[1].runs()
    rig.shards[1].answer(reply_to(run, b"$-1\r\n"))
    rig.tick()
    assert client.take() == b"+OK\r\n+OK\r\n$-1\r\n+PONG\r\n"


def test_an_unanswered_write_on_a_dead_shard_disconnects(rig: Rig) -> None:
    writer, reader = rig.client(), rig.client()
    rig.send(writer, ["GET", rig.key(1)], ["GET", rig.key(0)], ["SET", rig.key(0), "v"])
    rig.send(reader, ["SET", rig.key(1), "v"], ["GET", rig.key(0)])
    rig.dispatcher.shard_down(0)
    assert (writer.closed, reader.closed) == (True, False)
    assert rig.taken() == 2
    runs = rig.shards[1].runs()
    rig.shards[1].answer(reply_to(runs[0], b"$-1\r\n"), reply_to(runs[1], b"+OK\r\n"))
    rig.tick()
    assert writer.take() == b""
    assert reader.take() == b"+OK\r\n" + LOADING
    assert rig.taken() == 1


def test_new_commands_for_a_dead_shard_are_refused_until_it_lives_again(rig: Rig) -> None:
    client = rig.client()
    rig.dispatcher.shard_down(0)
    rig.send(client, ["SET", rig.key(0), "v"], ["SET", rig.key(1), "v"], ["GET", rig.key(1)])
    (run,) = rig.shards[1].runs()
    rig.shards[1].answer(reply_to(run, b"$-1\r\n"))
    rig.tick()
    assert client.take() == LOADING * 2 + b"$-1\r\n", "no write follows the refused one"
    assert rig.dispatcher.unreachable == 1
    rig.up(0, Shard(2))
    rig.send(client, ["SET", rig.key(0), "v"])
    (run,) = rig.shards[0].runs()
    rig.shards[0].answer(reply_to(run, b"+OK\r\n"))
    rig.tick()
    assert client.take() == b"+OK\r\n"


def test_answers_of_an_old_incarnation_are_dropped(rig: Rig) -> None:
    client = rig.client()
    rig.dispatcher.shard_down(0)
    rig.up(0, Shard(2))
    rig.send(client, ["GET", rig.key(0)])
    (run,) = rig.shards[0].runs()
    rig.shards[0].answer(reply_to(run, b"$3\r\nold\r\n"), epoch=1)
    rig.tick()
    assert client.take() == b""
    rig.shards[0].answer(reply_to(run, b"$3\r\nnew\r\n"))
    rig.tick()
    assert client.take() == b"$3\r\nnew\r\n"


@pytest.mark.parametrize(("client", "sequence"), [(0, 1), (0, 2**32 - 1), (2, 0), (999, 0)])
def test_an_answer_that_nobody_waits_for_ends_that_link_and_no_other(
    rig: Rig, client: int, sequence: int
) -> None:
    """An unexpected reply from a shard makes the worker drop only its link to that shard.

    Regression: a reply that matched no pending request crashed the worker, disconnecting all of its
    clients.
    """
    reader, writer, other = rig.client(), rig.client(), rig.client()
    rig.send(reader, ["GET", rig.key(0)])
    rig.send(writer, ["SET", rig.key(0), "x"])
    rig.send(other, ["GET", rig.key(1)])
    rig.shards[0].answer(Part(client, (COUNTER_START + sequence) % 2**32, b"$-1\r\n", 1))
    rig.tick()
    assert rig.broken == [0]
    assert reader.take() == LOADING
    assert writer.closed
    (run,) = rig.shards[1].runs()
    rig.shards[1].answer(reply_to(run, b"$-1\r\n"))
    rig.tick()
    assert other.take() == b"$-1\r\n"
    rig.send(other, ["GET", rig.key(0)])
    assert other.take() == LOADING


@pytest.mark.parametrize("cut", [1, 11, 19, 25, 43])
def test_a_message_that_is_cut_off_ends_its_link(rig: Rig, cut: int) -> None:
    client = rig.client()
    rig.send(client, ["GET", rig.key(0)])
    (run,) = rig.shards[0].runs()
    rig.shards[0].link.post(replies(1, [reply_to(run, b"$-1\r\n")])[:cut])
    rig.tick()
    assert rig.broken == [0]
    assert client.take() == LOADING


# Disconnected clients, and push messages


def test_a_shard_hears_of_a_client_that_has_gone_after_its_commands(rig: Rig) -> None:
    client = rig.client()
    client.session.push(encode("GET", rig.key(0)) + encode("GET", rig.key(1)))
    client.close_session(client.session)
    rig.tick()
    (run,) = rig.shards[0].runs()
    assert rig.shards[0].gone == []  # not cancelled: the client's next command may have run
    (other,) = rig.shards[1].runs()
    assert rig.shards[1].gone == [run.client]
    assert rig.shards[2].runs() == []
    assert rig.shards[2].gone == []
    rig.shards[0].answer(reply_to(run, b""))
    rig.shards[1].answer(reply_to(other, b""))
    rig.tick()
    assert rig.taken() == 0


def test_nothing_is_said_of_a_client_that_owes_nothing(rig: Rig) -> None:
    client = rig.client()
    rig.send(client, ["GET", rig.key(0)])
    (run,) = rig.shards[0].runs()
    rig.shards[0].answer(reply_to(run, b"$-1\r\n"))
    rig.tick()
    client.close_session(client.session)
    rig.tick()
    assert rig.shards[0].runs() == []
    assert rig.shards[0].gone == []


def told(text: bytes) -> bytes:
    return b">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$%d\r\n%b\r\n" % (len(text), text)


def subscriber(rig: Rig) -> Client:
    """Return a RESP3 client whose subscription to `news` all shards have confirmed."""
    client = rig.client()
    session = client.session
    session.resp = 3
    subscriptions = rig.dispatcher.subscriptions
    assert subscriptions is not None
    subscriptions.sorts = False
    subscriptions.change(session, b"subscribe", [b"news"], Reply(3))
    subscriptions.by_kind[0][b"news"][session] = None  # as if all shards had confirmed
    session.complete_barrier(b"")
    return client


def test_a_message_comes_after_what_its_shard_has_answered(rig: Rig) -> None:
    client = subscriber(rig)
    rig.send(client, ["GET", rig.key(0)], ["GET", rig.key(1)], ["GET", rig.key(0)])
    slow, last = rig.shards[0].runs()
    (fast,) = rig.shards[1].runs()
    rig.shards[1].link.post(forward(1, b"news", b"before"))
    rig.shards[1].answer(reply_to(fast, b"$1\r\n1\r\n"))
    rig.shards[1].link.post(forward(1, b"news", b"after"))
    rig.tick()
    assert client.take() == told(b"before")  # no reply of shard 1 was queued ahead of it
    rig.shards[0].answer(reply_to(slow, b"$1\r\n0\r\n"))
    rig.shards[0].answer(reply_to(last, b"$1\r\n2\r\n"))
    rig.shards[1].link.post(forward(1, b"news", b"idle"))
    rig.tick()
    assert client.take() == (
        b"$1\r\n0\r\n$1\r\n1\r\n" + told(b"after") + b"$1\r\n2\r\n" + told(b"idle")
    )


@pytest.mark.parametrize("second_shard", [0, 2])
def test_a_message_never_overtakes_one_that_waits_behind_a_reply(rig: Rig, second_shard) -> None:
    client = subscriber(rig)
    rig.send(client, ["GET", rig.key(0)], ["GET", rig.key(1)], ["GET", rig.key(2)])
    slow, fast, last = (shard.runs()[0] for shard in rig.shards)
    rig.shards[1].answer(reply_to(fast, b"$1\r\n1\r\n"))
    rig.shards[1].link.post(forward(1, b"news", b"first"))
    rig.tick()
    rig.shards[second_shard].link.post(forward(1, b"news", b"second"))
    rig.tick()
    assert client.take() == b""
    rig.shards[0].answer(reply_to(slow, b"$1\r\n0\r\n"))
    rig.shards[2].answer(reply_to(last, b"$1\r\n2\r\n"))
    rig.tick()
    assert client.take() == (
        b"$1\r\n0\r\n$1\r\n1\r\n" + told(b"first") + told(b"second") + b"$1\r\n2\r\n"
    )


def test_a_message_never_overtakes_a_push_that_waits_for_a_barrier(rig: Rig) -> None:
    client = subscriber(rig)
    client.session.trackers.set(client.session, {"on"}, Tracker(0, None, []))
    rig.send(client, ["BGSAVE"])
    client.session.trackers.forget_all()
    rig.shards[1].link.post(forward(1, b"news", b"later"))
    rig.tick()
    client.session.complete_barrier(b"+OK\r\n")
    rig.tick()
    assert client.take() == b"+OK\r\n>2\r\n$10\r\ninvalidate\r\n_\r\n" + told(b"later")


def test_a_message_comes_after_what_several_shards_have_answered(rig: Rig) -> None:
    """A pushed message does not overtake an earlier reply that is merged from several shards.

    Regression: an invalidation overtook such a reply, so a client cached a stale value.
    """
    client = subscriber(rig)
    rig.dispatcher.coordinator.orders_all = True
    slow, fast = ["MGET", rig.key(0), rig.key(2)], ["MGET", rig.key(0), rig.key(1)]
    rig.send(client, slow, fast, fast)
    for shard in (0, 1):
        runs = rig.shards[shard].runs()
        rig.shards[shard].answer(*(reply_to(run, b"*1\r\n$1\r\n%d\r\n" % shard) for run in runs))
        rig.tick()
    rig.shards[1].link.post(forward(1, b"news", b"after"))
    rig.tick()
    (run,) = rig.shards[2].runs()
    rig.shards[2].answer(reply_to(run, b"*1\r\n$1\r\n2\r\n"))
    rig.tick()
    first, others = b"*2\r\n$1\r\n0\r\n$1\r\n2\r\n", b"*2\r\n$1\r\n0\r\n$1\r\n1\r\n"
    assert client.take() == first + others * 2 + told(b"after")


@pytest.mark.parametrize("reason", ["a shard has died", "all is flushed"])
def test_clients_forget_everything_after_what_waits_for_its_turn(rig: Rig, reason: str) -> None:
    """A tracking client gets the invalidate-all message after its queued replies.

    Regression: the message overtook a queued reply, whose value then stayed cached.
    """
    client = rig.client()
    client.session.resp = 3
    client.session.trackers.set(client.session, {"on"}, Tracker(0, None, []))
    rig.send(client, ["GET", rig.key(0)], ["GET", rig.key(1)], ["GET", rig.key(2)])
    slow, fast, last = (shard.runs()[0] for shard in rig.shards)
    rig.shards[1].answer(reply_to(fast, b"$1\r\n1\r\n"))
    rig.tick()
    if reason == "a shard has died":
        rig.dispatcher.shard_down(1)
    else:
        for shard in (1, 0, 2):
            rig.shards[shard].answer(flushed(7))
            rig.tick()
    rig.shards[2].answer(reply_to(last, b"$1\r\n2\r\n"))
    rig.tick()
    assert client.take() == b""
    rig.shards[0].answer(reply_to(slow, b"$1\r\n0\r\n"))
    rig.tick()
    forget = b">2\r\n$10\r\ninvalidate\r\n_\r\n"
    assert client.take() == b"$1\r\n0\r\n$1\r\n1\r\n" + forget + b"$1\r\n2\r\n"


# Large values


def test_a_large_command_goes_by_the_bulk_link(rig: Rig) -> None:
    client = rig.client()
    commands: list[list[bytes | str | int]] = [
        ["SET", rig.key(0), "a"],
        ["SET", rig.key(0), b"x" * 70_000],
        ["GET", rig.key(0)],
    ]
    rig.send(client, *commands)
    small, large, last = rig.shards[0].runs()
    assert (large.flags & RUN_BULK, large.bulk, large.raw) == (RUN_BULK, 1, b"")
    assert (small.bulk, last.bulk) == (0, 0)
    assert rig.shards[0].bulk.fetch() == encode(*commands[1])
    assert rig.in_flight(0) == sum(len(encode(*command)) for command in commands)
    rig.shards[0].answer(
        *(reply_to(run, b"+%d\r\n" % i) for i, run in enumerate((small, large, last)))
    )
    rig.tick()
    assert client.take() == b"+0\r\n+1\r\n+2\r\n"
    assert rig.in_flight(0) == 0


def test_medium_commands_are_lent_to_the_main_link_while_a_message_has_room(rig: Rig) -> None:
    client = rig.client()
    commands = [["SET", rig.key(0), bytes([number]) * 66_000] for number in range(9)]
    rig.send(client, *commands)
    *lent, last = runs = rig.shards[0].runs()
    assert [(run.flags, run.raw) for run in lent] == [(0, encode(*one)) for one in commands[:8]]
    assert (last.flags, rig.shards[0].bulk.fetch()) == (RUN_BULK, encode(*commands[8]))
    assert rig.in_flight(0) == sum(len(encode(*command)) for command in commands)
    rig.shards[0].answer(*(reply_to(run, b"+OK\r\n") for run in runs))
    rig.tick()
    assert (client.take(), rig.in_flight(0)) == (b"+OK\r\n" * 9, 0)


def test_a_large_command_in_pieces_keeps_what_stands_around_it(rig: Rig) -> None:
    client = rig.client()
    large = encode("SET", rig.key(0), b"x" * 70_000)
    whole = encode("ECHO", "a") + large + encode("ECHO", "b") + large + encode("GET", rig.key(1))
    for start in range(0, len(whole), 9_000):
        client.session.push(whole[start : start + 9_000])
    rig.tick()
    first, second = rig.shards[0].runs()
    for run in first, second:
        assert rig.shards[1].runs() == []
        assert (run.flags, rig.shards[0].bulk.fetch()) == (RUN_BULK, large)
        rig.shards[0].answer(reply_to(run, b"+OK\r\n"))
        rig.tick()
    (run,) = rig.shards[1].runs()
    assert run.raw == encode("GET", rig.key(1))


@pytest.mark.parametrize("bulk_first", [False, True])
@pytest.mark.parametrize("head", [False, True])
def test_a_large_reply_takes_its_place_whenever_it_comes(
    rig: Rig, bulk_first: bool, head: bool
) -> None:
    client = rig.client()
    if not head:
        rig.send(client, ["GET", rig.key(1)])
    rig.send(client, ["GET", rig.key(0)], ["GET", rig.key(0)], ["PING"])
    (run,) = rig.shards[0].runs()
    payload = b"$100000\r\n" + b"x" * 100_000
    parts = (
        Part(run.client, run.sequence, b"", 1, PART_PARKED, bulk=1),
        Part(run.client, run.sequence, b"\r\n$1\r\nb\r\n", 1),
    )
    if bulk_first:
        rig.shards[0].bulk.post(payload)
        rig.tick()
        rig.shards[0].answer(*parts)
    else:
        rig.shards[0].answer(*parts)
        rig.tick()
        rig.shards[0].bulk.post(payload)
    rig.tick()
    before = b""
    if not head:
        assert client.take() == b""
        (run,) = rig.shards[1].runs()
        rig.shards[1].answer(reply_to(run, b"$1\r\na\r\n"))
        rig.tick()
        before = b"$1\r\na\r\n"
    assert client.take() == before + payload + b"\r\n$1\r\nb\r\n+PONG\r\n"
    assert not client.session.waits


@pytest.mark.parametrize("bulk_first", [False, True])
def test_a_large_reply_to_a_client_that_has_left_is_dropped(rig: Rig, bulk_first: bool) -> None:
    client = rig.client()
    rig.send(client, ["GET", rig.key(1)], ["GET", rig.key(0)])
    (run,) = rig.shards[0].runs()
    part = Part(run.client, run.sequence, b"", 1, bulk=1)
    if bulk_first:
        rig.shards[0].bulk.post(b"x" * 70_000)
    else:
        rig.shards[0].answer(part)
        rig.tick()
    client.session.closed_by_driver()
    if bulk_first:
        rig.shards[0].answer(part)
    (run,) = rig.shards[1].runs()
    rig.shards[1].answer(reply_to(run, b"$-1\r\n"))
    rig.tick()
    assert rig.taken() == 0
    # `client.session` is still alive, but its slot is free, so nothing may be looked up by slot.
    rig.shards[0].bulk.post(b"x" * 70_000)
    rig.tick()


def test_a_shard_hears_what_was_read_of_its_replies_on_both_links(rig: Rig) -> None:
    rig.dispatcher.read_bytes_min = 100_000
    client = rig.client()
    rig.send(client, ["GET", rig.key(1)], ["GET", rig.key(0)])
    (run,) = rig.shards[0].runs()
    rig.shards[0].answer(Part(run.client, run.sequence, b"x" * 40_000, 0, PART_PARKED))
    rig.tick()
    assert rig.shards[0].runs() == []
    assert rig.shards[0].read == []
    rig.shards[0].bulk.post(b"y" * 70_000)
    rig.shards[0].answer(Part(run.client, run.sequence, b"", 1, bulk=1))
    rig.tick()
    assert rig.shards[0].runs() == []
    assert rig.shards[0].read == [40_000 + 70_000 + 2 * (REPLY_HEADER.size + PART.size)]
    assert rig.shards[1].read == []
    rig.dispatcher.shard_down(0)
    rig.up(0, Shard(2))
    rig.dispatcher.read_bytes_min = 0
    rig.send(client, ["GET", rig.key(0)])
    (run,) = rig.shards[0].runs()
    rig.shards[0].answer(reply_to(run, b"$-1\r\n"))
    rig.tick()
    rig.shards[0].runs()
    assert rig.shards[0].read == [5 + REPLY_HEADER.size + PART.size]


def half_answered(rig: Rig, shard: int, behind: int | None = None) -> Client:
    """Return a client for which `shard` has announced a large reply, but not yet sent its body.

    If `behind` is a shard index, the client is also waiting for an earlier GET on that shard.
    """
    client = rig.client()
    if behind is not None:
        rig.send(client, ["GET", rig.key(behind)])
    rig.send(client, ["GET", rig.key(shard)])
    run = rig.shards[shard].runs()[-1]
    rig.shards[shard].answer(Part(run.client, run.sequence, b"", 1, bulk=1))
    rig.tick()
    return client


def test_a_death_disconnects_who_waits_for_a_large_reply_of_that_shard_only(rig: Rig) -> None:
    """A shard's crash disconnects clients that wait for a large reply from that shard.

    Regression: clients waiting for large replies from other shards were disconnected too.
    """
    own = half_answered(rig, 0)
    other = half_answered(rig, 1)
    rig.dispatcher.shard_down(0)
    assert own.closed
    assert not other.closed
    rig.shards[1].bulk.post(b"$2\r\nab\r\n")
    rig.tick()
    assert other.take() == b"$2\r\nab\r\n"


def test_a_death_leaves_no_large_reply_behind_other_replies(rig: Rig) -> None:
    """A client is disconnected if a shard dies before sending the body of its large reply.

    Regression: if that reply was queued behind another, the worker freed it but still sent it.
    """
    client = half_answered(rig, 0, behind=1)
    rig.dispatcher.shard_down(0)
    assert client.closed
    (run,) = rig.shards[1].runs()
    rig.shards[1].answer(reply_to(run, b"$-1\r\n"))
    rig.tick()
    assert client.take() == b""
    assert rig.taken() == 0


def test_bulk_numbers_begin_anew_with_an_incarnation(rig: Rig) -> None:
    client = rig.client()
    rig.shards[0].bulk.post(b"early")
    rig.tick()
    rig.dispatcher.shard_down(0)
    rig.up(0, Shard(2))
    rig.send(client, ["GET", rig.key(0)])
    (run,) = rig.shards[0].runs()
    rig.shards[0].answer(Part(run.client, run.sequence, b"", 1, bulk=1))
    rig.shards[0].bulk.post(b"$3\r\nnew\r\n")
    rig.tick()
    assert client.take() == b"$3\r\nnew\r\n"


# Commands that a shard hands back to the worker


def give_back(rig: Rig, client: Client, *commands: Sequence[bytes | str | int]) -> Part:
    """Pipeline a GET and `commands`, and have shard 1 return its command to the worker unexecuted.

    Exactly one of `commands` must go to shard 1. The GET goes to shard 0 and stays unanswered.
    Return its reply, for the caller to deliver later.
    """
    rig.send(client, ["GET", rig.key(0)], *commands)
    (read,), (run,) = rig.shards[0].runs(), rig.shards[1].runs()
    data = encode(*commands[0], 123) if b"BLPOP" in run.raw else b""
    rig.shards[1].answer(reply_to(run, data, elsewhere=True))
    rig.tick()
    assert not rig.barriers  # the earlier GET must not see the command's effects
    return reply_to(read, b"$1\r\nv\r\n")


def test_a_script_that_needs_more_runs_when_all_before_it_is_answered(rig: Rig) -> None:
    """A script that turns out to need other shards waits for its client's earlier commands.

    Regression: with MONITOR on or a restricted ACL user, it ran immediately.
    """
    rig.dispatcher.set_feed(True)
    client = rig.client()
    answer = give_back(rig, client, ["EVAL", "return 1", 1, rig.key(1)], ["PING"])
    rig.shards[0].answer(answer)
    rig.tick()
    ((session, _, args),) = rig.barriers
    assert args == [b"EVAL", b"return 1", b"1", rig.key(1)]
    session.complete_barrier(b":1\r\n")
    rig.tick()
    assert client.take() == b"$1\r\nv\r\n:1\r\n+PONG\r\n"


@pytest.mark.parametrize("name", ["EVAL", "BLPOP"])
def test_who_has_gone_keeps_the_place_until_all_is_answered(rig: Rig, name: str) -> None:
    """A closed client's entry in the session table is not reused until all its replies arrive.

    Regression: the next client reused the entry, and got the old client's reply.
    """
    rig.dispatcher.set_feed(True)
    client = rig.client()
    call = {"EVAL": ["EVAL", "return 1", 1, rig.key(1)], "BLPOP": ["BLPOP", rig.key(1), 0]}[name]
    answer = give_back(rig, client, call)
    client.session.closed_by_driver()
    other = rig.client()
    assert other.session.slot != client.session.slot
    rig.shards[0].answer(answer)
    rig.tick()
    for session, _, _ in rig.barriers:
        session.complete_barrier(b":1\r\n")
    assert len(rig.barriers) == (name == "EVAL")
    rig.tick()
    assert rig.taken() == 1
    assert rig.client().session.slot == client.session.slot
    assert not other.take()


def test_the_reply_of_a_command_that_came_back_is_still_not_wanted(rig: Rig) -> None:
    client = rig.client()
    answer = give_back(rig, client, ["CLIENT", "REPLY", "SKIP"], ["BLPOP", rig.key(1), 0], ["PING"])
    rig.shards[0].answer(answer)
    rig.tick()
    ((session, _, _),) = rig.barriers
    session.complete_barrier(b"*-1\r\n")
    rig.tick()
    assert client.take() == b"$1\r\nv\r\n+PONG\r\n"


# A shard with too much in flight


def test_a_large_script_is_forgotten_once_it_has_run(rig: Rig) -> None:
    """The worker frees an EVAL's arguments as soon as the shard has replied."""
    client = rig.client()
    tracemalloc.start()
    try:
        rig.send(client, ["EVAL", "return 1", "1", rig.key(0), "x" * MIB])
        rig.shards[0].bulk.fetch()
        (run,) = rig.shards[0].runs()
        # The arguments are still kept, in case the script needs other shards and must be rerun.
        assert tracemalloc.get_traced_memory()[0] > MIB
        rig.shards[0].answer(reply_to(run, b":1\r\n"))
        rig.tick()
        assert client.take() == b":1\r\n"
        assert tracemalloc.get_traced_memory()[0] < MIB
    finally:
        tracemalloc.stop()


def test_a_very_large_command_holds_back_its_own_client_only(rig: Rig) -> None:
    large, small = rig.client(), rig.client()
    rig.send(large, ["SET", rig.key(0), bytes(70 * MIB)])
    for _ in range(3):
        rig.send(small, ["GET", rig.key(0)])
    rig.send(large, ["GET", rig.key(0)])
    runs = rig.shards[0].runs()
    assert [run.client for run in runs] == [large.session.slot, *[small.session.slot] * 3]
    rig.shards[0].answer(*(reply_to(run, b"+OK\r\n") for run in runs))
    rig.tick()
    (last,) = rig.shards[0].runs()
    assert last.client == large.session.slot
    rig.shards[0].answer(reply_to(last, b"+OK\r\n"))
    rig.tick()
    assert rig.in_flight(0) == 0


def test_a_very_large_reply_is_reported_for_what_it_counts(rig: Rig) -> None:
    """After reading a 20 MiB reply, a worker acknowledges only 2 MiB to the shard.

    The shard's flow control counts at most 2 MiB per reply, and the two sides must agree.
    """
    client = rig.client()
    rig.send(client, ["GET", rig.key(0)])
    (run,) = rig.shards[0].runs()
    part = Part(run.client, run.sequence, b"", 1, bulk=1)
    rig.shards[0].answer(part)
    rig.shards[0].bulk.post(bytes(20 * MIB))
    rig.tick()
    assert rig.shards[0].runs() == []
    assert 2 * MIB <= sum(rig.shards[0].read) < 2 * MIB + 200


@pytest.mark.parametrize("size", [40_000, 900_000])
def test_sessions_are_held_back_while_a_shard_has_too_much_in_flight(rig: Rig, size: int) -> None:
    """A worker stops running clients' commands while over 64 MiB are in flight to one shard.

    Regression: large commands did not count toward that limit.
    """
    command = encode("SET", rig.key(0), b"v" * size)
    each = MIB // len(command) or 1
    clients = [rig.client() for _ in range(80 * MIB // (each * len(command)))]
    for client in clients:
        for _ in range(each):
            client.session.push(command)
    late = clients[-1]
    rig.tick()
    assert 64 * MIB < rig.in_flight(0) < 66 * MIB + len(command) * len(clients)
    late.session.push(encode("PING"))
    rig.tick()
    assert late.take() == b""
    while runs := rig.shards[0].runs():
        for run in runs:
            rig.shards[0].answer(reply_to(run, b"+OK\r\n" * len(run.commands)))
        rig.tick()
    assert late.take() == b"+OK\r\n" * each + b"+PONG\r\n"
    assert rig.in_flight(0) == 0


def test_a_death_lets_those_go_on_who_waited_for_the_shard(rig: Rig) -> None:
    command = encode("SET", rig.key(0), b"v" * 60_000)
    clients = [rig.client() for _ in range(70)]
    for client in clients:
        for _ in range(17):
            client.session.push(command)
    late = rig.client()
    late.session.push(encode("GET", rig.key(0)))
    late.session.push(encode("PING"))
    rig.tick()
    assert late.take() == b""
    rig.dispatcher.shard_down(0)
    rig.tick()
    assert all(client.closed for client in clients)
    assert late.take() == LOADING + b"+PONG\r\n"
    assert rig.taken() == 1
