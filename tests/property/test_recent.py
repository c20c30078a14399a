"""Compares the buffer of recently published pub/sub messages with a list."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from protocol.glob import match
from shards.lane.recent import Recent
from tests.probes import methods

KINDS = st.sampled_from([0, 1])  # channel, shard channel
CHANNELS = st.sampled_from([b"a", b"ab", b"b", b""])
NAMES = st.fixed_dictionaries(
    {},
    optional={
        0: st.lists(CHANNELS, max_size=2),
        1: st.lists(CHANNELS, max_size=2),
        2: st.lists(st.sampled_from([b"a*", b"*", b"?b"]), max_size=2),
    },
)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("add"), KINDS, CHANNELS, st.integers(0, 90)),
        st.tuples(st.just("find"), NAMES, st.integers(0, 40)),
        st.tuples(st.just("undo"), st.integers(0, 5)),
    ),
    max_size=60,
)
OVERHEAD = 40  # maximum bytes per entry besides the channel and the message


def meant(names: dict[int, list[bytes]], kind: int, channel: bytes) -> bool:
    return channel in names.get(kind, []) or (
        kind == 0 and any(match(pattern, channel) for pattern in names.get(2, []))
    )


@given(STEPS, st.sampled_from([200, 1 << 20]))
def test_what_is_found_is_the_end_of_what_was_published(
    steps: list[tuple[object, ...]], bytes_max: int
) -> None:
    recent = Recent()
    recent.bytes_max = bytes_max
    published: list[tuple[int, int, bytes, bytes]] = []  # time, kind, channel, message
    marks = [methods.recent_end(recent)]
    for number, (step, *details) in enumerate(steps):
        if step == "add":
            kind, channel, size = details
            message = b"%d:" % number + b"." * size
            methods.recent_add(recent, kind, channel, message, number)
            published.append((number, kind, channel, message))
            marks.append(methods.recent_end(recent))
        elif step == "undo":
            count = min(details[0], len(published))
            if count:
                methods.recent_take(recent, marks[-1 - count])
                del published[-count:], marks[-count:]
        else:
            names, back = details
            since = number - back
            found = methods.recent_found(recent, names, since)
            wanted = [
                (time, channel, message)
                for time, kind, channel, message in published
                if time >= since and meant(names, kind, channel)
            ]
            assert found == wanted[len(wanted) - len(found) :]
            # A message may only be missing if it and the later ones exceed `bytes_max`.
            if len(found) < len(wanted):
                oldest = wanted[len(wanted) - len(found) - 1][0]
                later = [one for one in published if one[0] >= oldest]
                assert sum(len(c) + len(m) + OVERHEAD for _, _, c, m in later) > bytes_max
        recent.check()
