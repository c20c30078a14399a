"""Reads the text files behind COMMAND DOCS. A server reads them at startup and parses on demand."""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Final

FOLDER: Final = Path(__file__).with_name("docs")


@cache
def docs_by_group() -> dict[str, str]:
    return {path.stem: path.read_text(encoding="utf-8") for path in sorted(FOLDER.glob("*.txt"))}
