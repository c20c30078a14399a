"""Parses the arguments of FT.CREATE and FT.ALTER, and turns a definition back into them."""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import Any, Final, cast

from protocol.errors import CommandError
from protocol.numbers import parse_double, parse_int64
from shards.modules.json.path import compile_identifier
from shards.modules.search.schema.definition import (
    DEFAULT_LANGUAGE,
    LANGUAGES,
    Definition,
    Field,
    FieldType,
    compile_filter,
)
from shards.modules.search.vectors.params import parse_params

FIELDS_MAX: Final = 1024
PREFIXES_MAX: Final = 1024
STOPWORDS_MAX: Final = 1024
NAME_BYTES_MAX: Final = 1024
"""The length limit for index names, aliases, prefixes, fields, paths and stop words."""
FILTER_BYTES_MAX: Final = 64 << 10
WEIGHT_MAX: Final = 1_000_000_000
QUOTED_BYTES_MAX: Final = 128

INDEX_FLAGS: Final = {
    b"MAXTEXTFIELDS": "max_text_fields",
    b"NOOFFSETS": "no_offsets",
    b"NOHL": "no_highlight",
    b"NOFIELDS": "no_fields",
    b"NOFREQS": "no_frequencies",
}
UNSUPPORTED_OPTIONS: Final = (b"PAYLOAD_FIELD", b"INDEXALL", b"ASYNC")
FIELD_FLAGS: Final = {  # in the order of FT.INFO
    b"CASESENSITIVE": "case_sensitive",
    b"SORTABLE": "sortable",
    b"UNF": "unf",
    b"NOSTEM": "no_stem",
    b"NOINDEX": "no_index",
    b"WITHSUFFIXTRIE": "suffix_trie",
    b"INDEXEMPTY": "index_empty",
    b"INDEXMISSING": "index_missing",
}
SCALAR_OPTIONS: Final = (b"SORTABLE", b"UNF", b"NOINDEX", b"INDEXMISSING")
STRING_OPTIONS: Final = (*SCALAR_OPTIONS, b"WITHSUFFIXTRIE", b"INDEXEMPTY")
FIELD_OPTIONS: Final = {
    b"TEXT": (*STRING_OPTIONS, b"NOSTEM", b"WEIGHT", b"PHONETIC"),
    b"TAG": (*STRING_OPTIONS, b"CASESENSITIVE", b"SEPARATOR"),
    b"NUMERIC": SCALAR_OPTIONS,
    b"GEO": SCALAR_OPTIONS,
    b"VECTOR": (b"INDEXMISSING",),
}


def quoted(word: bytes) -> bytes:
    """Make a client's argument safe for an error reply: truncate it and replace line breaks."""
    return word[:QUOTED_BYTES_MAX].replace(b"\r", b" ").replace(b"\n", b" ")


def unsupported(what: bytes) -> CommandError:
    return CommandError(b"ERR %b is not supported by shardis" % what)


def log_skipped(command: list[bytes], error: CommandError) -> None:
    """Log a warning that a stored or replicated search command was skipped because of `error`."""
    logging.getLogger("shardis").warning(
        "Skipped %a for the search index %a: %a",
        *(quoted(text).decode(errors="replace") for text in (*command[:2], error.message)),
    )


def checked_name(name: bytes, what: bytes, limit: int = NAME_BYTES_MAX) -> bytes:
    if len(name) > limit:
        raise CommandError(b"ERR %b is longer than %d bytes" % (what, limit))
    return name


class Words:
    """A cursor that reads a command's arguments one at a time."""

    def __init__(self, words: list[bytes], at: int) -> None:
        self.words = words
        self.at = at

    def __bool__(self) -> bool:
        return self.at < len(self.words)

    def peek(self) -> bytes:
        """Return the next argument in upper case without consuming it, or b"" at the end."""
        return self.words[self.at].upper() if self else b""

    def accept(self, keyword: bytes) -> bool:
        found = self.peek() == keyword
        self.at += found
        return found

    def take(self, option: bytes, limit: int = NAME_BYTES_MAX) -> bytes:
        if not self:
            raise CommandError(
                b"Bad arguments for %b: Expected an argument, but none provided" % option
            )
        self.at += 1
        return checked_name(self.words[self.at - 1], b"The argument of " + option, limit)

    def take_counted(self, option: bytes, limit: int) -> tuple[bytes, ...]:
        count = parse_int64(self.take(option))
        if count is None or not 0 <= count <= limit:
            raise CommandError(
                b"Bad arguments for %b: expected a count from 0 to %d" % (option, limit)
            )
        return tuple(self.take(option) for _ in range(count))


def parse_create(args: list[bytes]) -> Definition:
    """Parse `FT.CREATE name ... SCHEMA ...` into an index definition. Raises CommandError."""
    words = Words(args, 2)
    options: dict[str, Any] = {}
    while not words.accept(b"SCHEMA"):
        if not words:
            raise CommandError(b"No schema found")
        parse_index_option(words, options)
    definition = Definition(checked_name(args[1], b"The index name"), **options)
    for path in definition.score_field, definition.language_field:
        if definition.on_json and path is not None:
            check_path(path)
    return add_fields(definition, args, words.at)


def parse_index_option(words: Words, options: dict[str, Any]) -> None:
    word = words.take(b"FT.CREATE")
    option = word.upper()
    if option in INDEX_FLAGS:
        options[INDEX_FLAGS[option]] = True
    elif option == b"ON":
        kind = words.take(option).upper()
        if kind not in (b"HASH", b"JSON"):
            raise CommandError(b"Invalid rule type: %b" % quoted(kind))
        options["on_json"] = kind == b"JSON"
    elif option == b"PREFIX":
        options["prefixes"] = words.take_counted(option, PREFIXES_MAX) or (b"",)
    elif option == b"STOPWORDS":
        options["stopwords"] = words.take_counted(option, STOPWORDS_MAX)
    elif option == b"LANGUAGE":
        options["language"] = parse_language(words.take(option))
    elif option == b"SCORE":
        score = parse_double(words.take(option))
        if score is None or not 0 <= score <= 1:
            raise CommandError(b"Invalid score: expected a number from 0 to 1")
        options["score"] = score
    elif option in (b"SCORE_FIELD", b"LANGUAGE_FIELD"):
        options[option.decode().lower()] = words.take(option)
    elif option == b"FILTER":
        options["filter"] = words.take(option, FILTER_BYTES_MAX)
        compile_filter(options["filter"])
    elif option == b"TEMPORARY":
        options["idle_seconds_max"] = parse_idle_time(words.take(option))
    elif option == b"SKIPINITIALSCAN":
        options["skips_initial_scan"] = True
    elif option in UNSUPPORTED_OPTIONS:
        raise unsupported(b"FT.CREATE option " + option)
    else:
        raise CommandError(b"Unknown argument `%b`" % quoted(word))


def parse_idle_time(word: bytes) -> int | None:
    """Parse TEMPORARY's argument into seconds. Return None (not temporary) for -1, as in Redis."""
    seconds = parse_int64(word)
    if seconds is None or seconds < -1:
        raise CommandError(b"Bad arguments for TEMPORARY: expected a number of seconds")
    return None if seconds == -1 else seconds


def parse_language(word: bytes) -> str:
    language = word.decode(errors="replace").lower()
    if language == "chinese":
        raise unsupported(b"LANGUAGE chinese")
    if language not in LANGUAGES:
        raise CommandError(b"Invalid language `%b`" % quoted(word))
    return language


def add_fields(definition: Definition, args: list[bytes], at: int) -> Definition:
    """Return a copy of `definition` with the fields in `args[at:]` added. Raises CommandError."""
    words = Words(args, at)
    if not words:
        raise CommandError(b"Fields arguments are missing")
    fields = {field.name: field for field in definition.fields}
    while words:
        if len(fields) == FIELDS_MAX:
            raise CommandError(b"Schema is limited to %d fields" % FIELDS_MAX)
        field = parse_field(words, definition.on_json)
        if field.name in fields:
            raise CommandError(b"Duplicate field in schema - %b" % quoted(field.name))
        fields[field.name] = field
    return replace(definition, fields=tuple(fields.values()))


def parse_field(words: Words, on_json: bool) -> Field:
    name = identifier = words.take(b"SCHEMA")
    if words.accept(b"AS"):
        name = words.take(b"AS")
    if not words:
        raise CommandError(b"Field `%b` does not have a type" % quoted(name))
    kind = words.take(b"SCHEMA").upper()
    if kind == b"GEOSHAPE":
        raise unsupported(b"Field type GEOSHAPE")
    if kind not in FIELD_OPTIONS:
        raise CommandError(b"Invalid field type for field `%b`" % quoted(name))
    if on_json:
        check_path(identifier)
    options: dict[str, Any] = {}
    if kind == b"VECTOR":
        options["vector"], words.at = parse_params(words.words, words.at)
    elif kind == b"TAG" and not on_json:
        options["separator"] = b","
    while words.peek() in FIELD_OPTIONS[kind]:
        parse_field_option(words, options)
    if options.get("unf") and not options.get("sortable"):
        raise CommandError(b"UNF requires SORTABLE in field `%b`" % quoted(name))
    if on_json and options.get("sortable"):
        options["unf"] = True
    if options.get("no_index") and options.get("index_missing"):
        raise CommandError(b"Field `%b` cannot have both NOINDEX and INDEXMISSING" % quoted(name))
    return Field(identifier, name, cast("FieldType", kind.decode()), **options)


def parse_field_option(words: Words, options: dict[str, Any]) -> None:
    option = words.take(b"SCHEMA").upper()
    if option == b"WEIGHT":
        weight = parse_double(words.take(option))
        if weight is None or not 0 <= weight <= WEIGHT_MAX:
            raise CommandError(b"Bad arguments for WEIGHT: expected 0 to %d" % WEIGHT_MAX)
        options["weight"] = weight
    elif option == b"SEPARATOR":
        options["separator"] = words.take(option)
        if len(options["separator"]) != 1:
            raise CommandError(b"Tag separator must be a single character")
    elif option == b"PHONETIC":
        raise unsupported(b"Field option PHONETIC")
    else:
        options[FIELD_FLAGS[option]] = True


def check_path(identifier: bytes) -> None:
    """Raise CommandError unless `identifier` is a valid JSON path."""
    try:
        compile_identifier(identifier)
    except CommandError:
        raise CommandError(b"Invalid JSONPath '%b'" % quoted(identifier)) from None


def create_command(definition: Definition) -> list[bytes]:
    """Build the FT.CREATE command for `definition`. This is the inverse of `parse_create`."""
    words = [b"FT.CREATE", definition.name, b"ON", b"JSON" if definition.on_json else b"HASH"]
    words += [b"PREFIX", b"%d" % len(definition.prefixes), *definition.prefixes]
    words += [b"SCORE", b"%r" % definition.score]
    if definition.language != DEFAULT_LANGUAGE:
        words += [b"LANGUAGE", definition.language.encode()]
    if definition.score_field is not None:
        words += [b"SCORE_FIELD", definition.score_field]
    if definition.language_field is not None:
        words += [b"LANGUAGE_FIELD", definition.language_field]
    if definition.filter is not None:
        words += [b"FILTER", definition.filter]
    if definition.idle_seconds_max is not None:
        words += [b"TEMPORARY", b"%d" % definition.idle_seconds_max]
    if definition.stopwords is not None:
        words += [b"STOPWORDS", b"%d" % len(definition.stopwords), *definition.stopwords]
    words += [flag for flag, name in INDEX_FLAGS.items() if getattr(definition, name)]
    words.append(b"SCHEMA")
    for field in definition.fields:
        words += [field.identifier, b"AS", field.name, field.type.encode()]
        if field.vector is not None:
            words += field.vector.words()
        if field.type == "TEXT":
            words += [b"WEIGHT", b"%r" % field.weight]
        if field.separator:
            words += [b"SEPARATOR", field.separator]
        words += [flag for flag, name in FIELD_FLAGS.items() if getattr(field, name)]
    return words
