"""Which keys a shard reports as hot."""

from __future__ import annotations

from unittest.mock import Mock

from protocol.slots import SLOTS, key_slot
from shards.keyspace.keyspace import Keyspace
from shards.process.key_sampling import KeySampling
from tests.probes import methods


def test_a_copy_of_another_shards_key_is_not_hot() -> None:
    runner = Mock(keyspace=Keyspace(), commands_processed=0)
    runner.context.own_slots = bytes(slot == key_slot(b"ours") for slot in range(SLOTS))
    surveying = KeySampling(runner)
    surveying.keep(True)
    (survey,) = runner.set_survey.call_args.args
    for key in (b"ours", b"copied") * 10:
        methods.survey_note_key(survey, 0, key)
    assert [key for _, _, key in surveying.answer(slots=False)["busiest"]] == [b"ours"]
