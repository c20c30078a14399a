from array import array
from collections.abc import Callable
from typing import final

@final
class WordFinder:
    """Finds some words, which are in lower case and have no escapes."""

    def __init__(self, words: set[bytes]) -> None: ...
    def scan(self, text: bytes, check: Callable[[], None]) -> tuple[array[int], list[int]]:
        """Each token's start and end in one array, and the numbers of the hits. O(length)"""
