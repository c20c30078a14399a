"""A corrupt AOF manifest either raises ManifestError or parses into a consistent manifest."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from persistence.aof.manifest import Manifest, ManifestError, parse

NAME = "appendonly.aof"


def whole(rewrites: int, increments: int) -> str:
    manifest = Manifest(NAME)
    for _ in range(rewrites):
        manifest.new_base(is_rdb=True)
        manifest.add_increment()
        manifest.retire_increments(manifest.increment_sequence)
    for _ in range(increments):
        manifest.add_increment()
    return manifest.text()


@given(st.integers(0, 3), st.integers(1, 3))
def test_what_is_written_is_read(rewrites: int, increments: int) -> None:
    text = whole(rewrites, increments)
    assert parse(NAME, text).text() == text


@given(
    st.integers(0, 2),
    st.lists(
        st.tuples(
            st.integers(0, 200),
            st.integers(0, 8),
            st.text("file seqtyp\"\\'/#bih01\n\0\x80٣", max_size=5),
        ),
        min_size=1,
        max_size=4,
    ),
)
def test_a_damaged_manifest_is_refused_or_read(
    rewrites: int, damages: list[tuple[int, int, str]]
) -> None:
    text = whole(rewrites, 2)
    for at, gone, instead in damages:
        text = text[:at] + instead + text[at + gone :]
    try:
        manifest = parse(NAME, text)
    except ManifestError:
        return
    assert all("/" not in part.name and part.sequence > 0 for part in manifest.parts)
    sequences = [part.sequence for part in manifest.increments]
    assert sequences == sorted(set(sequences))
    if manifest.parts:
        assert parse(NAME, manifest.text()).parts == manifest.parts
