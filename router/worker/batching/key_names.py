"""Which keys a script will need that it has not declared: `Wanted`.

Their names follow from the script's words, as in `KEYS[1] .. ':lock'`, or from what it reads, as
in `'job:' .. redis.call('LPOP', KEYS[1])`. Those of the first kind are remembered as templates:
constant text and the words of the call, by number.

A guess costs a lock that may not be needed, a missing one costs another attempt. So a name
counts once it has been needed twice, and not if its constant parts have digits: those hardly ever
are constant.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

Template = tuple[int | bytes, ...]
"""A key's name: numbers of words, and text."""

FIRST_WORD: Final = 3  # of a call that its script sees: before it are command, script and number
WORDS_MAX: Final = 48  # that are looked at
WORD_BYTES_MIN: Final = 2
WORD_BYTES_MAX: Final = 256
TEMPLATES_MAX: Final = 16  # of one script; one that has more is not foreseeable
LESSONS_MAX: Final = 64  # calls from which it is learnt
KEYS_MAX: Final = 32  # that are looked at in each
DIGITS: Final = frozenset(b"0123456789")


class Wanted:
    """What one script has needed."""

    def __init__(self) -> None:
        self.templates: dict[Template, int] = {}  # how often each was found
        self.lessons = 0

    def learn(self, words: Sequence[bytes], keys: Sequence[bytes], *, alone: bool = True) -> None:
        """A call with these words has needed these keys.

        Unless it ran alone, some may be of other calls: those without any of its words say nothing.
        """
        if self.lessons == LESSONS_MAX:
            return
        self.lessons += 1
        for key in keys[:KEYS_MAX]:
            template = template_of(key, words)
            if template is not None and (alone or template != (key,)):
                self.templates[template] = self.templates.get(template, 0) + 1
        if len(self.templates) > TEMPLATES_MAX:
            self.templates.clear()

    def keys(self, words: Sequence[bytes]) -> list[bytes]:
        """What a call with these words is expected to need."""
        return [
            b"".join(words[part] if isinstance(part, int) else part for part in template)
            for template, count in self.templates.items()
            if count > 1 and all(part < len(words) for part in template if isinstance(part, int))
        ]


def template_of(key: bytes, words: Sequence[bytes]) -> Template | None:
    """How a name is made of a call's words, the longest first; None: other parts have digits."""
    known: dict[bytes, int] = {}
    for number, word in enumerate(words[FIRST_WORD : FIRST_WORD + WORDS_MAX], FIRST_WORD):
        if WORD_BYTES_MIN <= len(word) <= WORD_BYTES_MAX and word in key:
            known.setdefault(word, number)
    parts: list[int | bytes] = []
    while key:
        found = [(key.find(word), -len(word), word) for word in known if word in key]
        at, _, word = min(found, default=(len(key), 0, b""))
        if not DIGITS.isdisjoint(key[:at]):
            return None
        parts += (known.get(part, part) for part in (key[:at], word) if part)
        key = key[at + len(word) :]
    return tuple(parts)
