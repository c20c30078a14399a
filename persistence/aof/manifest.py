"""Reads and writes the manifest of a multi-part AOF, which lists the AOF's files in order.

    file appendonly.aof.1.base.rdb seq 1 type b
    file appendonly.aof.1.incr.aof seq 1 type i

The base file, if any, is loaded first, and then the incr files. History files (type h) await
deletion. The format and file names match redis-server's byte for byte. With several shards, a
comment names the owning shard.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from persistence.files.disk import replace_file
from persistence.files.identity import dataset_in, identity_lines
from persistence.files.layout import LayoutError
from protocol.settings.words import quote_word, split_words

LINE_BYTES_MAX: Final = 1024
BASE: Final = "b"
INCREMENT: Final = "i"
HISTORY: Final = "h"
PLAIN: Final = re.compile(r"[!#-&(-\[\]-~]+")
"""Matches file names that need no quoting."""


class ManifestError(ValueError):
    """The manifest is invalid. Where redis-server has the same check, the message matches."""


@dataclass(frozen=True, slots=True)
class Part:
    """One file of a multi-part AOF."""

    name: str
    sequence: int
    kind: str

    def line(self) -> str:
        """Return this file's line in the manifest."""
        return f"file {quoted(self.name)} seq {self.sequence} type {self.kind}\n"


@dataclass(slots=True)
class Manifest:
    """A parsed AOF manifest. `name` is appendfilename."""

    name: str
    base: Part | None = None
    increments: list[Part] = field(default_factory=list)
    history: list[Part] = field(default_factory=list)
    base_sequence: int = 0
    increment_sequence: int = 0
    owner: str = ""  # "shard 1 of 3", or "" for a single shard
    dataset: str = field(default="", compare=False)  # the ID read; a server writes its own ID

    @property
    def parts(self) -> list[Part]:
        """The files to load, in order."""
        return [*([self.base] if self.base else []), *self.increments]

    def text(self) -> str:
        """Return the text of the manifest file."""
        parts = [*([self.base] if self.base else []), *self.history, *self.increments]
        comments = (self.owner, *identity_lines(self.dataset)) if self.owner else ()
        comment = "".join(f"# {line}\n" for line in comments)
        return comment + "".join(part.line() for part in parts)

    def copy(self) -> Manifest:
        """Return an independent copy."""
        return replace(self, increments=list(self.increments), history=list(self.history))

    def add_increment(self) -> Part:
        """Add the next incr file, and return it."""
        self.increment_sequence += 1
        name = f"{self.name}.{self.increment_sequence}.incr.aof"
        part = Part(name, self.increment_sequence, INCREMENT)
        self.increments.append(part)
        return part

    def new_base(self, is_rdb: bool) -> Part:
        """Add the next base file and return it. Any previous base becomes a history file."""
        self.base_sequence += 1
        ending = "rdb" if is_rdb else "aof"
        if self.base is not None:
            self.history.insert(0, replace(self.base, kind=HISTORY))
        self.base = Part(
            f"{self.name}.{self.base_sequence}.base.{ending}", self.base_sequence, BASE
        )
        return self.base

    def retire_increments(self, before: int) -> None:
        """Mark the incr files with a sequence number below `before` as history, to be deleted.

        The base file must already contain their writes.
        """
        retired = [part for part in self.increments if part.sequence < before]
        self.increments = [part for part in self.increments if part.sequence >= before]
        for part in retired:
            self.history.insert(0, replace(part, kind=HISTORY))

    def follow(self, other: Manifest) -> None:
        """Advance the sequence numbers, so that new file names do not clash with `other`'s."""
        self.base_sequence = max(self.base_sequence, other.base_sequence)
        self.increment_sequence = max(self.increment_sequence, other.increment_sequence)

    def retire(self, other: Manifest) -> None:
        """Mark the files of the manifest `other` for deletion, by adding them to `self.history`.

        Files that this manifest already lists are skipped. Both manifests must be in the same
        directory.
        """
        known = {part.name for part in (*self.parts, *self.history)}
        others = [part for part in (*other.parts, *other.history) if part.name not in known]
        self.history += [replace(part, kind=HISTORY) for part in others]


def quoted(name: str) -> str:
    """Quote a file name for the manifest, if necessary."""
    return name if PLAIN.fullmatch(name) else quote_word(name)


def parse(name: str, text: str) -> Manifest:
    """Parse the text of a manifest. `name` is appendfilename. Raises ManifestError."""
    manifest = Manifest(name)
    if not text:
        raise ManifestError("Found an empty AOF manifest")
    for line in re.findall(r"[^\n]*\n|[^\n]+$", text):
        if line.startswith("#"):
            if line.startswith("# shard "):
                manifest.owner = line[2:].strip()
            try:
                manifest.dataset = dataset_in([line[1:]], "The AOF manifest") or manifest.dataset
            except LayoutError as error:
                raise ManifestError(str(error)) from None
            continue
        if len(line) > LINE_BYTES_MAX or not line.endswith("\n"):
            raise ManifestError("The AOF manifest file contains too long line")
        fields = split_words(line.strip(" \t\r\n"))
        if not fields:
            raise ManifestError("Invalid AOF manifest file format")
        _add(manifest, fields)
    return manifest


def _add(manifest: Manifest, fields: list[str]) -> None:
    if len(fields) < 6 or len(fields) % 2:
        raise ManifestError("Invalid AOF manifest file format")
    pairs = {key.lower(): value for key, value in zip(fields[::2], fields[1::2], strict=True)}
    name, sequence, kind = pairs.get("file", ""), pairs.get("seq", ""), pairs.get("type", "")[:1]
    if "/" in name:
        raise ManifestError("File can't be a path, just a filename")
    if not name or not sequence.isdecimal() or int(sequence) == 0 or not kind:
        raise ManifestError("Invalid AOF manifest file format")
    part = Part(name, int(sequence), kind)
    if kind == BASE:
        if manifest.base is not None:
            raise ManifestError("Found duplicate base file information")
        manifest.base = part
        manifest.base_sequence = part.sequence
    elif kind == HISTORY:
        manifest.history.append(part)
    elif kind == INCREMENT:
        if part.sequence <= manifest.increment_sequence:
            raise ManifestError("Found a non-monotonic sequence number")
        manifest.increments.append(part)
        manifest.increment_sequence = part.sequence
    else:
        raise ManifestError("Unknown AOF file type")


def path_of(directory: Path, name: str) -> Path:
    """Return the path of the manifest in an AOF directory. `name` is appendfilename."""
    return directory / f"{name}.manifest"


def read(directory: Path, name: str) -> Manifest:
    """Read the AOF manifest in `directory`, or return an empty Manifest if there is none.

    `name` is appendfilename. Raises OSError, ManifestError.
    """
    try:
        text = path_of(directory, name).read_text(errors="surrogateescape")
    except FileNotFoundError:
        return Manifest(name)
    return parse(name, text)


def encoded(manifest: Manifest) -> bytes:
    """Return the manifest file's bytes."""
    return manifest.text().encode(errors="surrogateescape")


def write(directory: Path, manifest: Manifest) -> None:
    """Replace the manifest atomically and durably. Raises OSError."""
    replace_file(path_of(directory, manifest.name), encoded(manifest))
