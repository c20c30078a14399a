from array import array
from collections.abc import Callable
from typing import final

@final
class WordFinder:
    """Finds the given `words` in a document's text. They must be lower-case and unescaped."""

    def __init__(self, words: set[bytes]) -> None: ...
    def scan(self, text: bytes, check: Callable[[], None]) -> tuple[array[int], list[int]]:
        """Split `text` into tokens, and return (bounds, hits). O(length)

        `bounds` holds each token's start and end offset in turn. `hits` lists the positions of the
        tokens that are among the words. `check` is called regularly, to enforce a timeout.
        """
