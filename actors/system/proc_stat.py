"""Reads /proc/PID/stat, which has fewer fields under qemu-user and other emulations of Linux."""

from __future__ import annotations

from enum import IntEnum


class Field(IntEnum):
    """The numbers that proc(5) gives the fields."""

    START_TIME = 22
    START_BRK = 47
    ARG_START = 48
    ARG_END = 49
    ENV_START = 50
    ENV_END = 51


def read_stat(*wanted: Field, pid: int | str = "self") -> list[int]:
    """Return these fields of a process, with 0 for any that the kernel does not tell."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            text = file.read()
    except OSError:  # the process has exited, or we are out of descriptors
        text = b""
    # The second field is the process name, which may contain spaces and parentheses.
    fields = dict(enumerate(text.rpartition(b")")[2].split(), 3))
    return [int(word) if (word := fields.get(one, b"")).isdigit() else 0 for one in wanted]
