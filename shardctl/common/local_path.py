"""Click types for path arguments.

They reject unsupported URLs, which would otherwise be taken for a local folder such as `s3:`.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any, Final

import click

from protocol.client.redaction import without_user_info

REMOTE: Final = re.compile(r"[A-Za-z][\w+.-]*:/|[\w.-]+@[\w.-]+:")
"""Matches remote locations such as s3://bucket/key, host:/path and user@host:path."""


class LocalPath(click.Path):
    accepts_s3 = False

    def __init__(self, *, exists: bool = False, file_okay: bool = True) -> None:
        super().__init__(exists=exists, file_okay=file_okay, path_type=Path)

    def convert(
        self,
        value: str | os.PathLike[str],
        param: click.Parameter | None,
        ctx: click.Context | None,
    ) -> Any:
        if self.accepts_s3 and isinstance(value, str) and value.startswith("s3://"):
            if not re.match(r"s3://[\w.-]+(/|$)", value):
                shown = without_user_info(value)
                self.fail(f"{shown!r} is not of the form s3://BUCKET/PATH.", param, ctx)
            return value
        if isinstance(value, str) and REMOTE.match(value):
            self.fail(
                f"{without_user_info(value)!r} is not a local path. Use a path on this machine, "
                "and transfer the files with another tool.",
                param,
                ctx,
            )
        return super().convert(value, param, ctx)


class Location(LocalPath):
    """An argument type that converts a local path to a Path, and keeps an s3:// URL a string."""

    accepts_s3 = True
