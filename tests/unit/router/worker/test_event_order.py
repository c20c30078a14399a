"""The commands that skip the ordering of keyspace events raise none of another class."""

import re

import pytest

from router.worker.dispatch.event_order import ONLY_OWN_CLASS, TYPE_CLASSES
from tests.sim.sharers import calm_world
from tests.sim.test_publication_order import CALM, subscribers
from tests.support.every_write import SETUP, TEMPLATES


@pytest.mark.parametrize("letter", ONLY_OWN_CLASS)
def test_a_listed_write_raises_only_events_of_its_class(letter):
    world = calm_world(0, CALM)
    subscribers(world, world.workers[:1])
    shard = world.shards[0]
    shard.executor.runner.set_slots(None)
    events = shard.executor.runner.context.keyspace_events
    calls = [call.split() for call in re.split("[;\n]", TEMPLATES) if call and "&" not in call]

    def raised(call, classes):
        events.set_classes("")
        for key in (word for word in call if word.startswith("@")):
            shard.run(["DEL", key])
            for step in filter(None, SETUP[key[1:].rstrip("23")].split(";")):
                shard.run(step.replace("@", key).replace("#", "0").split())
        events.set_classes("E" + "".join(classes))
        return events.capture(shard.run, call)

    for name in ONLY_OWN_CLASS[letter].split():
        samples = [call for call in calls if call[0].lstrip("~") == name]
        assert any(raised([name, *call[1:]], letter) for call in samples), name
        for call in samples:
            assert not raised([name, *call[1:]], TYPE_CLASSES - {"A", letter}), call
