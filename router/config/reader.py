"""Parses redis.conf and its includes into lines of arguments, with Redis's error messages."""

from __future__ import annotations

import codecs
import errno
import glob
import os
import re
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final

from protocol.client.redaction import REDACTED, without_user_info
from protocol.settings.words import split_words, text_of
from protocol.version import REDIS_VERSION
from router.config.kinds import ValueRefused

INCLUDE_DEPTH_MAX: Final = 64
"""The limit on nested includes. It catches cycles, which overflow the stack in redis-server."""
INCLUDED_BYTES_MAX: Final = 64 << 20
"""The size limit of a config file, in case a device or log file is included by mistake."""
ERRORS_MAX: Final = 50
MORE_ERRORS: Final = "Further errors are not shown."
SUGGESTED_LENGTH_MAX: Final = 100
SIMILARITY_MIN: Final = 0.7
FILE_PLACE: Final = "Reading the configuration file, at line"
BEFORE_SECRET: Final = re.compile(
    r"""
        (?:sentinel\s+)? ["']? [\w-]{0,40} (?:pas|(?:master|primary)[-_]?a[ut]) [\w-]*+ ["']?+(?=.)
      | user\s.*? \s ["']? [<>]
    """,
    re.IGNORECASE | re.VERBOSE,
)
"""Matches up to where a line's password starts, even if the directive's name is misspelled."""


class ConfigError(Exception):
    """The configuration is invalid. The message gives the line and the reason."""


class FileUnreadable(ConfigError):
    """A config file cannot be read. As in redis-server, this is reported as a log line."""


def read_text(path: str, files: list[str] | None = None) -> str:
    """Return the text of the file `path`, or of all files that it matches as a glob pattern.

    The files' absolute paths are appended to `files`, if it is given. Raises FileUnreadable.
    """
    paths = sorted(glob.glob(path)) if any(sign in path for sign in "*?[") else [path]
    if files is not None:
        files += map(os.path.abspath, paths)
    return "".join(map(_read, paths))


def source_text(content: bytes) -> str:
    """Decode a config file. As in Redis, a NUL hides the rest of its line and the newline."""
    return text_of(re.sub(rb"\0[^\n]*\n?", b"", normalized(content)))


def normalized(content: bytes) -> bytes:
    """Strip the byte order mark from a config file's content, and convert UTF-16 to UTF-8.

    PowerShell writes UTF-16. Other encodings are not converted. If the file contains no LF, every
    CR is replaced with LF.
    """
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        content = content.decode("utf-16", "replace").encode()
    if b"\n" not in content:  # a leading comment would otherwise hide the whole file
        content = content.replace(b"\r", b"\n")
    return content.removeprefix(codecs.BOM_UTF8)


def read_limited(path: str) -> bytes:
    """Return the content of a config or ACL file. Raises OSError, also if it is too large."""
    with Path(path).open("rb") as file:
        content = file.read(INCLUDED_BYTES_MAX + 1)
    if len(content) > INCLUDED_BYTES_MAX:
        raise OSError(errno.EFBIG, os.strerror(errno.EFBIG))
    return content


def _read(path: str) -> str:
    try:
        return source_text(read_limited(path))
    except OSError as error:
        reason = error.strerror
    raise FileUnreadable(f"Fatal error, can't open config file '{path}': {reason}")


def read_lines(
    text: str,
    apply: Callable[[list[str]], None],
    finish: Callable[[], None],
    files: list[str] | None = None,
    options: str = "",
    locate: Callable[[str], str] = str,
) -> None:
    """Call `apply` with the words of each line of a config text, expanding includes in place.

    `finish` is called once all lines are read, unless there was an error.
    The paths of included files are appended to `files`. `options` has further lines, which were
    given on the command line. `locate` resolves an include's path.

    Either callback may raise ValueRefused. Reading then continues, and the errors are raised
    together as one ConfigError.
    """
    errors: list[str] = []
    file_lines = text.count("\n") + 1
    in_options = bool(options) and not text  # where the first error is

    def read(text: str, origin: str, depth: int) -> None:
        nonlocal in_options
        for number, raw in enumerate(text.split("\n"), 1):
            line = raw.strip(" \t\r\n")
            if not line or line.startswith("#"):
                continue
            try:
                read_line(line, depth)
            except ValueRefused as error:
                if len(errors) == ERRORS_MAX:
                    raise ConfigError(MORE_ERRORS) from None
                is_option = depth == 0 and number > file_lines
                in_options = in_options if errors else is_option
                place = option_place(line) if is_option else f"{FILE_PLACE} {number}"
                reason = without_user_info(str(error))
                errors.append(f"{place}\n>>> '{without_secrets(line)}'\n{reason}{origin}")
        try:
            if not (errors or depth):
                finish()
        except ValueRefused as error:
            errors.append(str(error))

    def read_line(line: str, depth: int) -> None:
        words = split_words(line)
        if words is None:
            raise ValueRefused("Unbalanced quotes in configuration line")
        if not words:
            return
        words[0] = words[0].lower()  # `apply` expects the directive's name in lower case
        if words[0] != "include" or len(words) != 2:
            apply(words)
        elif depth >= INCLUDE_DEPTH_MAX:
            raise ValueRefused("Includes are nested too deeply; check for an include cycle")
        else:
            included = read_text(locate(words[1]), files)
            read(included, f"\nThis line is in '{words[1]}'.", depth + 1)

    try:
        read(f"{text}\n{options}", "", 0)
    except ConfigError as error:
        if not errors:
            raise
        errors.append(str(error))
    if errors:
        # For a file, the message starts like Redis's, which reports only the first bad line.
        raise ConfigError(fatal_message("\n\n".join(dict.fromkeys(errors)), in_options))


def without_secrets(line: str) -> str:
    """Return a config line, which may be malformed, as an error message may quote it."""
    found = BEFORE_SECRET.match(line)
    return f"{line[: found.end()]} {REDACTED}" if found else without_user_info(line)


def suggestion(name: str, known: Collection[str]) -> str:
    """Return a "Did you mean" line if `name` looks like a misspelled known name, else ""."""
    if name in known or len(name) > SUGGESTED_LENGTH_MAX:
        return ""
    import difflib

    close = difflib.get_close_matches(name, known, n=1, cutoff=SIMILARITY_MIN)
    return f"\nDid you mean '{close[0]}'?" if close else ""


def option_place(line: str) -> str:
    """Name the option that became `line`. An argument that follows no option is in quotes."""
    name = line.partition(" ")[0]
    return "In an argument without an --option" if name[0] == '"' else f"In the option --{name}"


def fatal_message(text: str, in_options: bool = False) -> str:
    if in_options:
        return f"Invalid command line; see --help.\n{text}"
    return f"\n*** FATAL CONFIG FILE ERROR (Redis {REDIS_VERSION}) ***\n{text}"
