"""Defines the options of `shardctl migrate`, runs its checks, and chooses the migration mode."""

from __future__ import annotations

import signal
import threading
from collections.abc import Container
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import click

from shardctl.common.client import Target
from shardctl.common.options import parsed_by, print_json, refuse, server_command
from shardctl.diagnosis.doctor import show_findings
from shardctl.migrate.address import parse_source
from shardctl.migrate.checks import Plan, check
from shardctl.migrate.group import has_sentinels, require_enough_replicas
from shardctl.migrate.inexact_writes import COMMANDS as INEXACT_WRITES
from shardctl.migrate.live import LiveMigration
from shardctl.migrate.record import Record, has_own_data, node_name
from shardctl.migrate.report import Report
from shardctl.migrate.scan import ScanMigration
from shardctl.migrate.search import SearchOptions, has_readable_indexes
from shardctl.migrate.servers import MigrationError, Pacer, Server, Source
from shardctl.migrate.topology import Topology, connected, discover
from shardctl.migrate.unrecorded import adopt


@click.command()
@click.option(
    "--from",
    "source",
    metavar="HOST:PORT|URL",
    required=True,
    callback=parsed_by(parse_source),
    help="The source, or any node of a cluster. URLs start with redis:// or rediss://.",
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
@click.option(
    "--mode",
    default="replica",
    show_default=True,
    type=click.Choice(["replica", "scan"]),
    help="Replicate the source, or copy it with SCAN if it disables PSYNC or CONFIG, "
    "or if Sentinel monitors this server.",
)
@click.option(
    "--rate",
    default=0,
    type=click.IntRange(0),
    help="With --mode scan: keys to read per second (default: no limit).",
)
@click.option(
    "--relay-host",
    default="",
    help="Relay the source through this address of this machine. Clusters and sources under "
    "Sentinel are always relayed, by default through the address that connects to the target. "
    "That link has no TLS.",
)
@click.option(
    "--copy-config/--no-copy-config",
    default=None,
    help="Copy appendonly, maxmemory, maxmemory-policy, notify-keyspace-events and the "
    "modules' options to the target (default: ask on a terminal).",
)
@click.option("--check", "only_check", is_flag=True, help="Only check compatibility.")
@click.option(
    "--verify-keys",
    default=10_000,
    show_default=True,
    type=click.IntRange(0),
    help="Keys to compare in each database; 0 for all. --mode scan always compares all.",
)
@click.option(
    "--allow-eviction",
    is_flag=True,
    help="With --mode scan: continue even if reading makes a full source evict keys.",
)
@click.option(
    "--skip-index",
    "skipped_indexes",
    metavar="NAME",
    multiple=True,
    help="Do not recreate this search index. Can be repeated.",
)
@click.option(
    "--drop-phonetic",
    is_flag=True,
    help="Create search indexes without their PHONETIC options, so that queries find less.",
)
@click.option(
    "--alias",
    "aliases",
    metavar="NAME",
    multiple=True,
    help="Copy this search alias from a source that cannot list them. Can be repeated.",
)
@click.option(
    "--skip-unsupported",
    is_flag=True,
    help="Leave out keys of types that shardis does not support, and list them.",
)
@click.option(
    "--trust-command",
    "trusted",
    metavar="NAME",
    multiple=True,
    type=click.Choice(INEXACT_WRITES, case_sensitive=False),
    help="Cut over even if clients have run this command, such as VADD, which the source does not "
    "always replicate exactly. Can be repeated.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Replace the data on the target, and try even if the source's seems too large for it.",
)
@click.option(
    "--yes",
    is_flag=True,
    help="Cut over without asking. With --mode scan: the writers are stopped.",
)
@server_command
def migrate(
    *,
    source: Target,
    mode: str,
    rate: int,
    relay_host: str,
    copy_config: bool | None,
    only_check: bool,
    verify_keys: int,
    allow_eviction: bool,
    skipped_indexes: tuple[str, ...],
    drop_phonetic: bool,
    aliases: tuple[str, ...],
    skip_unsupported: bool,
    trusted: tuple[str, ...],
    force: bool,
    yes: bool,
    target: Target,
    as_json: bool,
    **access: Any,
) -> None:
    """Move the data of a running Redis or Valkey, or of a whole cluster, to this server.

    Checks compatibility, replicates, verifies, and asks before the cutover. The cutover makes the
    source reject writes and then promotes this server, so no acknowledged write is lost. If you
    decline, this server remains a replica, and running the command again resumes.

    With --mode scan, it copies key by key, asks you to stop the writers, and compares every key.
    """
    source = replace(
        source,
        user=access["from_user"] or source.user,
        password=source.password or access["from_password"],
        tls=access["from_tls"] or source.tls,
        ca_file=access["from_cacert"],
        certificate_file=access["from_cert"],
        key_file=access["from_key"],
        timeout_seconds=target.timeout_seconds,
    )
    if (source.ca_file or source.certificate_file or source.key_file) and not source.tls:
        raise click.UsageError("--from-cacert, --from-cert and --from-key require --from-tls")
    if rate and mode != "scan":
        raise click.UsageError("--rate requires --mode scan")
    if allow_eviction and mode != "scan":
        raise click.UsageError("--allow-eviction requires --mode scan")
    if relay_host and mode == "scan":
        raise click.UsageError("--relay-host requires --mode replica")
    report = Report(quiet=as_json, yes=yes, fields={"mode": mode})
    migration = Migration(
        source,
        target,
        report,
        mode == "scan",
        Pacer(rate),
        relay_host,
        allow_eviction,
        SearchOptions(frozenset(skipped_indexes), frozenset(aliases), drop_phonetic),
        skip_unsupported,
        frozenset(trusted),
    )
    _interrupt_on(signal.SIGTERM, signal.SIGHUP)
    try:
        topology = migration.check(force=force, copy_config=copy_config, is_final=only_check)
        if only_check:
            url = f"{'rediss://' * source.tls}{source}"
            report.say(f"To see whether it would be faster, run: shardctl assess --from {url}")
        else:
            migration.run(topology, verify_keys, copy_config)
    except MigrationError as error:
        refuse(str(error), as_json, **report.fields)
    if as_json:
        print_json(report.fields)


def _interrupt_on(*numbers: int) -> None:
    """Treat these signals like Ctrl-C, which lifts the fence and deletes the relay's files."""

    def interrupt(number: int, _: object) -> None:
        signal.signal(number, signal.SIG_IGN)  # a closing terminal can send SIGHUP twice
        raise KeyboardInterrupt

    for number in numbers if threading.current_thread() is threading.main_thread() else ():
        if signal.getsignal(number) != signal.SIG_IGN:  # respect nohup
            before = signal.signal(number, interrupt)
            click.get_current_context().call_on_close(partial(signal.signal, number, before))


def _earlier(target: Server, source: Topology) -> Record | None:
    """Return the record of the last migration into `target`, if there was one."""
    stored = Record.load(target)
    return stored if stored and stored.has_copy_on(target) else adopt(target, source) or stored


@dataclass(slots=True)
class Migration:
    source: Target
    target: Target
    report: Report
    is_scan: bool
    pacer: Pacer
    relay_host: str
    may_evict: bool
    search: SearchOptions
    skips_types: bool = False
    trusted: frozenset[str] = frozenset()
    differences: dict[str, tuple[str, str]] = field(default_factory=dict)
    _replaces_data: bool = False  # --force covers only a target that had data at the check
    _record: Record = field(init=False)  # set by `check`
    _resumes: bool = False
    _run_ids: dict[Target, str] = field(default_factory=dict)  # the source's, at the check

    def check(
        self, *, force: bool, copy_config: bool | None = False, is_final: bool = False
    ) -> Topology:
        # Imported lazily: they load the server's directives, which would slow other subcommands.
        from shardctl.migrate import module_settings, room
        from shardctl.migrate import settings as migrate_settings

        with Source(self.source) as seed:
            topology = discover(seed)
        self.report.fields["primaries"] = [str(one) for one in topology.primaries]
        with (
            connected(topology.primaries) as sources,
            connected(topology.standbys) as standbys,
            Server(self.target) as target,
            self.report.progress_bar() as progress,
        ):
            self._run_ids = {one.address: one.identify() for one in sources}
            target.identify()
            require_enough_replicas(target)  # first: min-sync-replicas can hold back replies
            earlier = _earlier(target, topology)
            self._prepare_record(earlier, [*sources, *standbys], target)
            self._replaces_data = force and has_own_data(target, earlier)
            is_relay_chosen = bool(self.relay_host)
            if not self.is_scan and has_readable_indexes(sources[0]):
                self.search = replace(self.search, is_replicated=True)
            if not self.is_scan and (
                topology.is_cluster
                or self.skips_types
                or self._lacks_tls(target)
                or has_sentinels(sources[0])  # they would take the target for one of their replicas
            ):
                self.relay_host = self.relay_host or target.local_host
            plan = Plan(
                *(topology, sources, standbys, target),
                is_scan=self.is_scan,
                relay_host=self.relay_host,
                is_relay_chosen=is_relay_chosen,
                replace=force,
                earlier=earlier,
                resumes=self._resumes,
                pacer=self.pacer,
                search=self.search,
                skips_types=self.skips_types,
                trusted=self.trusted,
                may_copy_config=copy_config is not False,
            )
            findings = check(plan, progress)
            if not any(one.is_wrong for one in findings):
                will_copy = bool(copy_config)
                self.differences = migrate_settings.differences(sources, target)
                copied = {name: one[0] for name, one in self.differences.items() if will_copy}
                findings += room.findings(
                    sources, target, copied, is_scan=self.is_scan, force=force, is_final=is_final
                )
                findings += migrate_settings.findings(self.differences, target, will_copy=will_copy)
                findings += module_settings.findings(sources[0])
        self.report.fields["findings"] = [one.as_json() for one in findings]
        if not self.report.quiet:
            show_findings(findings)
        if any(one.is_wrong for one in findings):
            raise MigrationError("The checks failed. Nothing was changed.")
        nodes = f", a cluster of {len(topology.primaries)} primaries," * topology.is_cluster
        self.report.reached("checked", f"{self.source}{nodes} can be migrated to {self.target}.")
        return topology

    def _prepare_record(self, earlier: Record | None, nodes: list[Source], target: Server) -> None:
        run_ids = {node_name(one.address): one.identify() for one in nodes}
        record = self._record = Record("scan" if self.is_scan else "replica", run_ids)
        if earlier is not None and earlier.is_from(run_ids):
            record.unfenced = earlier.unfenced
            self._resumes = earlier.mode == record.mode and earlier.has_copy_on(target)
            if self._resumes:
                record.links, record.calls = earlier.links, earlier.calls
            if self._resumes and {*earlier.nodes.values()} <= {"", *run_ids.values()}:
                record.cursors, record.copied = earlier.cursors, earlier.copied

    def run(self, topology: Topology, verify_keys: int, copy_config: bool | None) -> None:
        from shardctl.migrate import settings as migrate_settings

        if copy_config is None and self.differences and self.report.is_interactive:
            copy_config = click.confirm(f"Copy {', '.join(self.differences)} to the target?")
        if not copy_config:
            self.differences = {}
        with Server(self.target) as target:
            migrate_settings.require_copied(migrate_settings.invalid(self.differences, target))
            if not self._replaces_data and has_own_data(target, _earlier(target, topology)):
                raise MigrationError(
                    "The target is now a primary with data, perhaps from another run. To replace "
                    "that data, run this command again with --force."
                )
        from shardctl.migrate.module_settings import NAMES

        self._copy_settings(NAMES)  # replicated writes create keys with these defaults
        common = topology, self.target, self.report, self._copy_settings, self.search, self._record
        rest = self.skips_types, self._run_ids
        if self.is_scan:
            ScanMigration(
                str(self.source), *common, self._resumes, self.pacer, self.may_evict, *rest
            ).run()
        else:
            name = f"{self.source}'s cluster" if topology.is_cluster else str(self.source)
            LiveMigration(name, *common, self.relay_host, verify_keys, self.trusted, *rest).run()

    def _copy_settings(self, names: Container[str] | None = None) -> None:
        """Copy the source's differing settings to the target, and report the result.

        Without `names`, copy all that are left. That runs after the sync, so that the new settings
        cannot affect the target's old data if the sync fails. Raises MigrationError if the target
        refuses one.
        """
        from shardctl.migrate import settings as migrate_settings

        chosen = [name for name in self.differences if names is None or name in names]
        wanted = {name: self.differences.pop(name) for name in chosen}
        if not wanted:
            return
        with Server(self.target) as target:
            errors = migrate_settings.copy(wanted, target)
            copied = {name: one[0] for name, one in wanted.items() if name not in errors}
            advice = migrate_settings.how_to_keep(copied, target)
        self.report.fields.setdefault("copied_settings", {}).update(copied)
        self.report.fields.setdefault("refused_settings", {}).update(errors)
        if copied:
            self.report.say(f"Copied {', '.join(copied)}. {advice}")
        self.differences |= {name: wanted[name] for name in errors}  # a new sync must retry them
        migrate_settings.require_copied(errors)

    def _lacks_tls(self, target: Server) -> bool:
        """Return whether the target lacks the certificate or CA needed to replicate over TLS."""
        if not self.source.tls:
            return False
        names = ("tls-cert-file", "tls-client-cert-file", "tls-ca-cert-file", "tls-ca-cert-dir")
        server, client, *authorities = (
            (target.optional("CONFIG", "GET", name) or [""])[-1] for name in names
        )
        return not ((server or client) and any(authorities))
