"""shardctl doctor: lists a server's current and potential problems, with their remedies."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

import click

from shardctl.common import render
from shardctl.common.client import Client, ServerError, Target
from shardctl.common.options import DBFILENAME, EXIT_NO, print_json, server_command
from shardctl.common.quantities import Duration
from shardctl.common.status import add_rates, parse_info, status_from
from shardctl.diagnosis.checks.catalog import Diagnosis, diagnose
from shardctl.diagnosis.checks.copies import ages
from shardctl.diagnosis.checks.model import Finding, Level
from shardctl.diagnosis.checks.reading import Reading, Source, Trend
from shardctl.diagnosis.checks.refusals import needs_longer_sample
from shardctl.diagnosis.cross_shard import SECTIONS, CrossShard
from shardctl.diagnosis.group_advice import advise, one_command
from shardctl.diagnosis.host import examine_directory, read_host
from shardctl.diagnosis.size import is_large

COLOURS: Final = {"critical": "red", "warning": "yellow"}
INDENT: Final = len("critical ")
UNCHECKED_NAMES_MAX: Final = 12
SAMPLE_SECONDS: Final = 1.0
SAMPLES_MAX: Final = 15
"""A sample is extended up to this many times while it has only a few refusals."""


@dataclass(frozen=True, slots=True)
class Report:
    title: str
    diagnosis: Diagnosis
    ages: dict[str, int] = field(default_factory=dict)
    cross_shard_info: str = ""
    size_note: str = ""


def size_note(reading: Reading) -> str:
    """Return advice for a large dataset on the single shard of `shards auto`, or ""."""
    status, most = reading.status, reading.count("shape_max")
    is_persistent = reading.has(Source.CONFIG) and not reading.is_volatile
    is_single = reading.info.get("shape_mode") == "auto" and len(status.shards) == 1 < most
    if not (is_single and is_persistent and is_large(status.keys, status.used_memory)):
        return ""
    return (
        f"With 'shards {most}', this dataset would save and load faster. Scripts and transactions "
        "whose keys span shards would be slower; 'shardctl assess' measures their share."
    )


def _read(client: Client) -> Reading:
    text = str(client.call("INFO", "everything", "health"))
    return Reading.of(time.time(), status_from(text), parse_info(text))


def examine(client: Client, sample_seconds: float = 0) -> tuple[Reading, Diagnosis]:
    """Take two readings that far apart, or one, and run the checks.

    Raises ServerError if INFO fails, and OSError.
    """
    reading = earlier = _read(client)
    for _ in range(SAMPLES_MAX if sample_seconds else 0):
        time.sleep(sample_seconds)
        reading = _read(client)
        reading.trend = Trend(earlier.info, reading.status.taken - earlier.status.taken, None)
        add_rates(reading.status, earlier.status)
        if reading.trend.seconds >= SAMPLES_MAX * SAMPLE_SECONDS or not needs_longer_sample(
            reading
        ):
            break
    for source, words in reading.questions().items():
        try:
            reading.take(source, client.call(*words))
        except (ServerError, TimeoutError) as error:
            reading.take(source, error)
    read_host(reading, lambda: _read(client))
    return reading, diagnose(reading)


def _examine_server(target: Target, sample_seconds: float) -> Report:
    try:
        with Client(target) as client:
            reading, diagnosis = examine(client, sample_seconds)
            text = ""
            with contextlib.suppress(ServerError, TimeoutError):
                text = str(client.call("INFO", "cluster", *SECTIONS))
    except ServerError as error:
        diagnosis = diagnose(Reading.refused(time.time(), str(error)))
        if not diagnosis.findings:
            raise
        return Report("The server cannot be examined.", diagnosis)
    title = render.title(target, reading.status)
    return Report(title, diagnosis, ages(reading), text, size_note(reading))


def show_findings(findings: list[Finding]) -> None:
    for one in findings:
        _show(one.label, f"{one.what} [{one.name}]" if one.name else one.what)
        _show("", one.remedy, end="\n")


def _show(label: str, text: str, end: str = "") -> None:
    click.secho(label.ljust(INDENT), nl=False, fg=COLOURS.get(label))
    click.echo(render.wrapped(text, INDENT) + end)


def _remarks(report: Report) -> Iterator[str]:
    for reason, names in report.diagnosis.unchecked_by_reason().items():
        listed = ", ".join(names) if len(names) <= UNCHECKED_NAMES_MAX else "everything else"
        yield f"Unchecked: {listed}. {reason.rstrip('.')}."
    if report.ages:
        listed = ", ".join(f"{name} {seconds} s" for name, seconds in report.ages.items())
        yield f"Age of the copies: {listed}."
    if report.size_note:
        yield report.size_note


@click.command()
@click.option("--strict", is_flag=True, help="Exit with 1 for risks and advice as well as errors.")
@click.option(
    "--fail-on",
    type=click.Choice([level.name.lower() for level in Level]),
    help="Also exit with 1 for any finding of this level or above. For cron, use warning.",
)
@click.option(
    "--sample",
    "sample_seconds",
    default=SAMPLE_SECONDS,
    show_default=True,
    type=Duration(0, 60),
    help="Seconds between the two readings that give the rates; 0 leaves those unchecked.",
)
@click.option(
    "--data",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Instead, check the files of this stopped server or backup. Reads them in full.",
)
@DBFILENAME
@server_command
def doctor(
    target: Target,
    as_json: bool,
    strict: bool,
    fail_on: str | None,
    sample_seconds: float,
    data: Path | None,
    dbfilename: str,
) -> None:
    """Check a server for problems and risks, and suggest fixes.

    Exits with 1 if it finds a problem. On the server's host it also checks kernel settings and
    the data files.
    """
    if data is None:
        report = _examine_server(target, sample_seconds)
    else:
        if not as_json:
            click.echo("Reading the data files. This takes as long as a load on one CPU.", err=True)
        report = Report(str(data), Diagnosis(examine_directory(data, dbfilename)))
    diagnosis, text = report.diagnosis, report.cross_shard_info
    found = [one for one in diagnosis.findings if one.kind != "note"]
    notes = [one for one in diagnosis.findings if one.kind == "note"]
    cross_shard, advice = CrossShard.from_info(text), advise(target, text)
    if as_json:
        print_json(
            {
                "findings": [one.as_json() for one in found],
                "notes": [one.as_json() for one in notes],
                "unchecked": diagnosis.unchecked,
                "copy_age_seconds": report.ages,
                "cross_shard": asdict(cross_shard),
                "key_groups": [asdict(one) for one in advice],
            }
        )
    else:
        click.echo(f"{report.title}\n")
        show_findings(found + notes)
        for note in _remarks(report):
            _show("note", note, end="\n")
        if cross_shard.commands:
            _show("note", cross_shard.describe(), end="\n")
        for one in advice:
            _show("note", one.describe())
            click.echo(f"{'':{INDENT}}    {one.rule}\n{'':{INDENT}}Apply it with: {one.command}\n")
        if len(advice) > 1:
            command = one_command(advice)  # not wrapped, so that it can be copied
            click.echo(f"{'note':{INDENT}}Apply all these rules in one restart: {command}\n")
        if not any(one.is_wrong or one.level >= Level.WARNING for one in diagnosis.findings):
            summary = "Nothing urgent found." if found else "No problems found."
            click.echo(summary + " Some checks did not run." * bool(diagnosis.unchecked))
        if data is not None:
            click.echo("Commands in the AOF are checked for their format only, and not replayed.")
    is_bad = any(one.is_wrong for one in found) or (strict and bool(found))
    if fail_on:
        is_bad |= any(one.level >= Level[fail_on.upper()] for one in diagnosis.findings)
    click.get_current_context().exit(EXIT_NO if is_bad else 0)
