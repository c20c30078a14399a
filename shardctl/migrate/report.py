"""Output and prompts of shardctl migrate: text with progress, or one JSON report at the end."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

import click

from shardctl.common.escaping import printable
from shardctl.common.left_out import LeftOut
from shardctl.migrate.servers import Progress

NAMES_SHOWN_MAX: Final = 5


@dataclass(slots=True)
class Report:
    quiet: bool  # --json
    yes: bool
    fields: dict[str, Any] = field(default_factory=dict)

    @property
    def is_interactive(self) -> bool:
        """Whether optional questions may be asked: stdin is a terminal, without --yes or --json.

        Piped input is excluded so that such a question never consumes a script's answers.
        """
        return not self.quiet and not self.yes and sys.stdin.isatty()

    def say(self, text: str) -> None:
        if not self.quiet:
            click.echo("\n".join(map(printable, text.split("\n"))))

    def reached(self, stage: str, text: str) -> None:
        self.fields["stage"] = stage
        self.say(text)

    def left_out(self, keys: LeftOut) -> None:
        self.fields |= keys.fields()
        for line in keys.lines():
            self.say(line)

    def partly_compared(self, keys: LeftOut) -> None:
        count, listed = keys.counts.total(), keys.fields()["left_out_keys"]
        self.fields |= {"partly_compared": count, "partly_compared_keys": listed}
        if count:
            names = ", ".join(f"'{key}'" for _, key, _ in keys.keys[:NAMES_SHOWN_MAX])
            self.say(f"Compared only by size or first part: {count:,} of them, such as {names}.")

    def inexact(self, keys: LeftOut) -> None:
        listed = [{"database": one[0], "key": one[1], "reason": one[2]} for one in keys.keys]
        self.fields |= {"inexact": keys.counts.total(), "inexact_keys": listed}
        for database, key, reason in keys.keys:
            self.say(f"Not exact: key '{key}' in database {database} ({reason}).")

    def confirm(self, question: str, declined: str) -> bool:
        """Ask the operator `question`, and return whether to go ahead. Print `declined` on a no.

        After an earlier yes, or with --yes, return True without asking. With --json but no --yes,
        return False without asking.
        """
        if self.yes or self.quiet:
            return self.yes
        try:
            self.yes = click.confirm(question)
        finally:
            if not self.yes:
                self.say(declined)
        return self.yes

    @contextmanager
    def progress_bar(self) -> Iterator[Progress]:
        from rich import progress
        from rich.console import Console

        console = Console(stderr=True)
        columns = (*progress.Progress.get_default_columns()[:3], progress.TimeElapsedColumn())
        if self.quiet or not console.is_terminal:
            yield lambda description, done, total: None
            return
        with progress.Progress(*columns, console=console, transient=True) as bar:
            task = bar.add_task("", total=None)

            def update(description: str, done: int, total: int | None) -> None:
                bar.tasks[0].total = total  # update() cannot make a total unknown again
                bar.update(task, description=description, completed=done)

            yield update
