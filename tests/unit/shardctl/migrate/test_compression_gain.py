"""The estimate of what compression gains is within a third of the truth, or admits its doubt."""

from __future__ import annotations

from random import Random

import pytest

from shardctl.migrate.compression import SAMPLE_KEYS, Sample

MB = 1 << 20
PAGE, SMALL = (10_000, 8000), (100, 0)


@pytest.mark.parametrize(
    ("counts", "can_tell"),
    [
        ({PAGE: 6000}, True),
        ({PAGE: 100_000, SMALL: 100_000}, True),
        ({SMALL: 100_000}, True),
        ({PAGE: 6000, (30 * MB, 0): 3}, True),  # beside long lists
        ({PAGE: 6000, (2 * MB, 0): 40}, None),
        (
            {SMALL: 200_000, (MB, MB * 9 // 10): 100},
            None,
        ),  # the gain is in keys that are rarely drawn
    ],
)
def test_an_estimate_is_close_or_not_given(counts, can_tell):
    """`counts` has the number of keys for each (size, saving)."""
    data = sum(size * count for (size, _), count in counts.items())
    truth = data - sum(saving * count for (_, saving), count in counts.items())
    for seed in range(20):
        drawn = Random(seed).choices([*counts], [*counts.values()], k=SAMPLE_KEYS)
        gain = Sample({"0": drawn}).gain(sum(counts.values()), data)
        if "cannot tell" in gain.describe():
            assert not can_tell, seed
        else:
            assert gain.compressed_bytes == pytest.approx(truth, rel=1 / 3), seed
