"""Which keys are found to be used together again and again."""

from __future__ import annotations

from router.worker.scripts.uniting import SAMPLED, USES_MIN, Uniting

from protocol.slots import key_slot


def test_keys_that_come_again_are_to_be_in_the_shard_that_has_most_of_them() -> None:
    asked: list[tuple[list[int], int]] = []
    uniting = Uniting(lambda slots, shard: asked.append((slots, shard)))
    for number in range(SAMPLED * USES_MIN):
        uniting.note({0: [b"wait", b"job:%d" % number], 1: [b"active"]}, {1: [b"events"]})
    assert asked == [([key_slot(b"wait")], 1)]


def test_keys_that_are_together_already_need_nothing() -> None:
    asked: list[object] = []
    uniting = Uniting(lambda *what: asked.append(what))
    for number in range(4 * SAMPLED * USES_MIN):
        uniting.note({0: [b"wait", b"active"], 1: [b"job:%d" % number]})
    assert not asked
