"""List the tests in a unit (a Tcl file of the Redis test suite), and decide which to skip.

The suite prints nothing for tests inside a skipped or aborted block, so only the source can tell
how many there are.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from scripts.redis_suite import known

TEST = re.compile(r'^[ \t]*test +(?:"((?:\\.|[^"\\])*)"|\{(.*?)\}|(\S+)) +[{\\]', re.MULTILINE)
TAGS = re.compile(r'^(?![ \t]*#).*?\btags +(?:\{|\[list |")([^}\]\n]*)', re.MULTILINE)
SUBSTITUTION = re.compile(r"\$\{[^}]*\}|\$(?:::)?\w+|\[.*\]|\\.")


@dataclass(frozen=True, slots=True)
class Definition:
    """One `test` command in a unit's Tcl source. Inside a loop, it may run several times."""

    name: str
    pattern: str  # a regex for the name after variable substitution, valid in Python and Tcl
    skip: str  # why the test is skipped; "" if it should run


def definitions(unit: str, source: str) -> list[Definition]:
    """Return the tests defined in `source`, the Tcl text of the unit named `unit`, in order."""
    skipped_blocks = [
        (range(match.start(), _command_end(source, match.start())), known.SKIPPED_TAGS[tag])
        for match in TAGS.finditer(source)
        for tag in match[1].replace('"', " ").split()
        if tag in known.SKIPPED_TAGS
    ]
    found = []
    for match in TEST.finditer(source):
        name = match[1] or match[2] or match[3]
        literals = [name] if match[2] else SUBSTITUTION.split(name)
        start, end = match.start(), _command_end(source, match.start())
        # Also skip a test that contains a skipped block, or it would pass without running it all.
        tagged = (why for block, why in skipped_blocks if block.start < end and start < block.stop)
        skip = (
            known.lookup(known.SKIPPED_UNITS, unit)
            or next(tagged, "")
            or known.lookup(known.SKIPPED_CODE, source[match.end() : end])
        )
        found.append(Definition(name, ".*".join(map(re.escape, literals)), skip))
    return found


def skip_patterns(tests: list[Definition], shards: int = 1) -> list[str]:
    """Return regexes for the names of the tests that the Redis test suite should skip.

    These are the `tests` that have `skip` set, and the tests that would hang or break later ones on
    a server with this many `shards`.
    """
    wanted = [test.name for test in tests if not test.skip]
    patterns = [f"^{test.pattern}$" for test in tests if test.skip]
    # Leave out a regex that would also match a test that should run.
    exact = [one for one in patterns if not any(re.match(one, name) for name in wanted)]
    harmless = known.ONLY_WITH_SHARDS if shards == 1 else ()
    return [*exact, *(one for one, why in known.DISRUPTIVE.items() if why not in harmless)]


def _command_end(source: str, start: int) -> int:
    """Return the index at which the Tcl command that begins at `start` ends.

    That is the first unescaped newline outside braces, or the end of `source`.
    """
    depth = 0
    for token in re.compile(r"\\.|[{}\n]", re.DOTALL).finditer(source, start):
        depth += {"{": 1, "}": -1}.get(token[0], 0)
        if token[0] == "\n" and depth <= 0:
            return token.start()
    return len(source)
