"""The native SHA-1 of short inputs agrees with hashlib."""

from hashlib import sha1
from random import Random

import pytest

from shards.inspect.digest_parts import EMPTY, add, mix, xor


def test_inputs_on_both_sides_of_one_block_are_hashed_with_sha1():
    for data in map(Random(0).randbytes, range(130)):
        expected = sha1(data).digest()
        assert add(EMPTY, data) == expected
        assert add(expected, data) == EMPTY
        assert mix(EMPTY, data) == sha1(expected).digest()


def test_a_digest_of_another_length_is_refused():
    with pytest.raises(ValueError, match="20 bytes"):
        xor(EMPTY, b"")
