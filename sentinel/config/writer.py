"""Rewrites sentinel.conf atomically, updating the sentinel's own lines and keeping the rest."""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from protocol.settings.words import bytes_of, quote_word, split_words, text_of
from router.config.rewriter import MARK, replace_file
from sentinel.config.options import canonical
from sentinel.config.statements import Statement, dump
from sentinel.core.state import State

UNQUOTED: Final = re.compile(r"[\w.:/@%+=-]+", re.ASCII)

Directives = Mapping[str, Sequence[str]]


class ConfigWriter:
    """Saves the sentinel's state to its config file.

    It also saves the ordinary directives that can change at run time, such as `user`. The
    `directives` callback returns their current lines, by directive name.
    """

    def __init__(self, path: str, directives: Callable[[], Directives]) -> None:
        self._path = path
        self._text = ""  # as last read, in case the file is deleted
        self._directives = directives
        self._saved = directives()

    def save(self, state: State) -> None:
        """Rewrite the file with the current state. Raises OSError."""
        with contextlib.suppress(FileNotFoundError):
            self._text = text_of(Path(self._path).read_bytes())
        current = self._directives()
        # Write only the directives that have changed. Otherwise a `user default` line would always
        # be added, and would override any later edit of `requirepass`.
        changed = {name: lines for name, lines in current.items() if lines != self._saved[name]}
        text = merge(self._text, dump(state), changed)
        replace_file(self._path, bytes_of(text))
        self._text, self._saved = text, current


def merge(old: str, statements: Iterable[Statement], directives: Directives) -> str:
    """Return the config text `old`, updated with `statements` and `directives`. O(lines)

    `statements` replace all `sentinel` lines. `directives` has the new lines of any other
    directives that have changed, by name.
    """
    new: dict[tuple[str, ...], deque[tuple[str, bool]]] = defaultdict(deque)
    for name, replacements in directives.items():
        new[name,].extend((line, False) for line in replacements)
    for statement in statements:
        words = ["sentinel", *statement.words]
        line = " ".join(word if UNQUOTED.fullmatch(word) else quote_word(word) for word in words)
        new[_key(words)].append((line, statement.is_default))
    lines = []
    for line in old.removesuffix("\n").split("\n"):
        key = _key((not line.startswith("#") and split_words(line.strip())) or ["#"])
        if key[0] != "sentinel" and key[0] not in directives:
            lines.append(line)
        elif new[key]:
            lines.append(new[key].popleft()[0])
    added = [line for rest in new.values() for line, is_default in rest if not is_default]
    if added and MARK not in lines:
        lines += ["", MARK]
    return "".join(f"{line}\n" for line in (*lines, *added))


def _key(words: Sequence[str]) -> tuple[str, ...]:
    """Return a tuple that identifies which setting a config line sets.

    For example, `port 26379` gives ("port",), and `sentinel auth-pass mymaster secret` gives
    ("sentinel", "auth-pass", "mymaster").
    """
    match words[0].lower(), *words[1:]:
        case "sentinel", option, _:
            return "sentinel", option.lower()
        case "sentinel", option, group, *_:
            return "sentinel", canonical(option), group
    return (words[0].lower(),)
