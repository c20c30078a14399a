"""shardctl migrate: the command line, and what it prints."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass, field, replace
from typing import Any

import click

from shardctl.client import Target
from shardctl.doctor import show_findings
from shardctl.migrate_checks import check
from shardctl.migrate_cutover import cut_over
from shardctl.migrate_servers import MigrationError, Progress, Server, Source
from shardctl.migrate_sync import sync
from shardctl.migrate_verify import Verifier
from shardctl.options import EXIT_NO, print_json, refuse, server_command
from shardctl.render import number


def _parse_address(context: click.Context, parameter: click.Parameter, text: str) -> Target:
    host, _, port = text.rpartition(":")
    if not host or "/" in host or not port.isdecimal() or not 0 < int(port) < 65536:
        raise click.BadParameter("expected HOST:PORT")
    return Target(host.strip("[]"), int(port))


@click.command()
@click.option(
    "--from",
    "source",
    metavar="HOST:PORT",
    required=True,
    callback=_parse_address,
    help="The source. This address must work both here and on the target's host.",
)
@click.option("--from-user", default="", help="ACL username on the source.")
@click.option(
    "--from-password",
    default="",
    envvar="SHARDCTL_FROM_PASSWORD",
    help="Password on the source. Prefer SHARDCTL_FROM_PASSWORD.",
)
@click.option("--from-tls", is_flag=True, help="Connect to the source with TLS.")
@click.option("--from-cacert", default="", help="CA certificate file for the source.")
@click.option("--from-cert", default="", help="Client certificate file for the source.")
@click.option("--from-key", default="", help="Client private key file for the source.")
@click.option("--check", "only_check", is_flag=True, help="Only check compatibility.")
@click.option(
    "--verify-keys",
    default=10_000,
    show_default=True,
    type=click.IntRange(0),
    help="Keys to compare in each database; 0 for all.",
)
@click.option("--force", is_flag=True, help="Replace the data on the target.")
@click.option("--yes", is_flag=True, help="Cut over without asking.")
@server_command
def migrate(
    *,
    source: Target,
    only_check: bool,
    verify_keys: int,
    force: bool,
    yes: bool,
    target: Target,
    as_json: bool,
    **access: Any,
) -> None:
    """Move the data of a running Redis or Valkey to this server.

    Checks compatibility, replicates, verifies, and asks before the cutover. The cutover makes the
    source reject writes and then promotes this server, so no acknowledged write is lost. If you
    decline, this server remains a replica, and running the command again resumes.
    """
    source = replace(
        source,
        user=access["from_user"],
        password=access["from_password"],
        tls=access["from_tls"],
        ca_file=access["from_cacert"],
        certificate_file=access["from_cert"],
        key_file=access["from_key"],
        timeout_seconds=target.timeout_seconds,
    )
    if (source.ca_file or source.certificate_file or source.key_file) and not source.tls:
        raise click.UsageError("--from-cacert, --from-cert and --from-key require --from-tls")
    migration = Migration(source, target, quiet=as_json)
    try:
        migration.check(force=force)
        if not only_check:
            migration.sync(verify_keys)
            if yes or migration.confirm():
                migration.cut_over()
    except MigrationError as error:
        if not as_json:
            refuse(str(error))
        print_json({**migration.report, "error": str(error), "exit_code": EXIT_NO})
        click.get_current_context().exit(EXIT_NO)
    if as_json:
        print_json(migration.report)


@dataclass(slots=True)
class Migration:
    """The steps. Each connects anew, because the confirmation may outlast an idle timeout."""

    source: Target
    target: Target
    quiet: bool
    report: dict[str, Any] = field(default_factory=dict)  # for --json
    busy: dict[int, list[str]] = field(default_factory=dict)
    replaced_settings: dict[str, str] = field(default_factory=dict)

    def check(self, *, force: bool) -> None:
        with self._servers() as (source, target), self._progress_bar() as progress:
            findings = check(source, target, progress, replace=force)
        self.report["findings"] = [asdict(one) for one in findings]
        if not self.quiet:
            show_findings(findings)
        if any(one.is_wrong for one in findings):
            raise MigrationError("The checks failed. Nothing was changed.")
        self._reached("checked", f"{self.source} can be migrated to {self.target}.")

    def sync(self, verify_keys: int) -> None:
        with self._servers() as (source, target):
            with self._progress_bar() as progress:
                self.replaced_settings = sync(source, target, progress)
            self._reached("synced", f"Synced. {self.target} is a replica of {self.source}.")
            with self._progress_bar() as progress:
                compared, self.busy = Verifier(source, target).sample(verify_keys, progress)
        undecided = sum(map(len, self.busy.values()))
        self.report |= {"compared_keys": compared, "undecided_keys": undecided}
        text = f"{number(compared - undecided)} of {number(compared)} compared keys are equal."
        if undecided:
            text += " The rest are busy or differ; the cutover rechecks them with writes paused."
        self._reached("compared", text)

    def confirm(self) -> bool:
        if self.quiet:
            return False
        confirmed = False
        try:
            confirmed = click.confirm(f"Cut over now? {self.source} will reject all writes")
        finally:
            if not confirmed:
                click.echo("The target remains a replica. Run this command again to cut over.")
        return confirmed

    def cut_over(self) -> None:
        with self._servers() as (source, target):
            done = cut_over(source, target, self.busy)
        self.report |= asdict(done)
        self._reached(
            "done",
            f"Done. {self.target} is the primary, with {number(done.keys)} keys. "
            f"Writes were paused for {number(done.paused_ms)} ms.\n"
            f"Point your clients to it now. {self.source} rejects writes until it restarts or you "
            f"run {done.undo}.",
        )
        with closing(Server(self.target)) as target:
            target.configure(self.replaced_settings)

    def _reached(self, stage: str, text: str) -> None:
        self.report["stage"] = stage
        if not self.quiet:
            click.echo(text)

    @contextmanager
    def _servers(self) -> Iterator[tuple[Server, Server]]:
        with closing(Source(self.source)) as source, closing(Server(self.target)) as target:
            yield source, target

    @contextmanager
    def _progress_bar(self) -> Iterator[Progress]:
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
