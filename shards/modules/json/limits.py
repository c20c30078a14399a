"""The limits on documents, paths and replies; docs/modules.md lists them."""

from typing import Final

from protocol.knobs import knob

DEPTH_MAX: Final = 128
"""Nested arrays and objects in a document."""
VALUE_BYTES: Final = 8
DOCUMENT_BYTES_MAX: Final = 256 << 20
"""A document's size: VALUE_BYTES per value and per name, plus the text of its strings and names.

Unlike its memory usage, this is the same for all copies of a document.
"""
TEXT_BYTES_MAX: Final = 256 << 20
"""A JSON argument."""
UNMEASURED_BYTES_MAX: Final = knob("json-unmeasured-bytes", 1 << 20, lowest=16)
"""If a command has more JSON text, it is checked against the limits before it is parsed."""

# Data that another server has accepted must load and replicate, so only these looser limits apply
# to it.
LOADED_DEPTH_MAX: Final = 512
LOADED_BYTES_MAX: Final = 2 << 30

PATH_BYTES_MAX: Final = 64 << 10
FILTER_DEPTH_MAX: Final = 32
"""Nested filters, parentheses and negations."""
PATH_STEPS_BASE: Final = 1_000_000
PATH_STEPS_PER_VALUE: Final = 16
"""A command's paths may take the base number of steps, plus this many per 8 bytes of document."""
REPEATED_MATCHES_MAX: Final = 100_000
"""A step may select this many values, plus one per 8 bytes of the document."""
REPEATED_BYTES_MAX: Final = 16 << 20
"""The values that an index reads through one path may exceed the document's size by so much."""
REGEX_BYTES_MAX: Final = 1 << 20
"""The memory of a compiled pattern."""

REPLY_BYTES_MAX: Final = 512 << 20
