"""Checks for refused commands and dropped clients, whatever the cause."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardctl.common.escaping import printable
from shardctl.common.render import number
from shardctl.common.status import with_prefix
from shardctl.diagnosis.checks.model import Finding, Level, Limits, check, risk, wrong
from shardctl.diagnosis.checks.reading import Reading

PER_MINUTE: Final = 10
CRITICAL_SHARE: Final = 0.1
"""Refusals are an alert from that rate on, and critical from this share of all commands."""
OTHER_SHARE: Final = 0.5
"""Applications provoke errors such as ERR on purpose, so those count only from this share on."""
NEARLY_ALL: Final = 0.9
"""From this share of an application's requests on, any errors count, even the ROUTINE ones."""
SEE_OTHERS: Final = "The other findings and the server log say why."
REMEDIES: Final = {
    "NOPERM": "ACL LOG names the user and what it lacks. Grant that with ACL SETUSER.",
    "NOAUTH": "Give the clients the password. 'shardctl clients' lists them.",
    "OOM": "Free some memory or raise the limit. The checks memory and pressure say which.",
    "READONLY": "This is a replica. Point the writers to the primary, or to primary-port.",
    "MISCONF": "A save or an AOF write has failed. See the server log, and check the disk.",
    "NOREPLICAS": "Bring a replica back. 'shardctl status' lists the connected ones.",
    "MASTERDOWN": "Restore this replica's link, or set replica-serve-stale-data yes.",
    "CROSSSLOT": "Give the keys of one command a hash tag, or use the server's main port.",
    **dict.fromkeys(
        ("BUSY", "CLUSTERDOWN", "DAMAGED", "LOADING", "NOPRIMARY", "STUCK"), SEE_OTHERS
    ),
}
OTHER_REMEDY: Final = "INFO commandstats shows which, under failed_calls and rejected_calls."
ROUTINE: Final = frozenset({"ASK", "BUSYGROUP", "EXECABORT", "MOVED", "NOSCRIPT", "WRONGPASS"})
"""Codes that steer a client, that follow another error, or that the check `denied` covers."""
PROBES: Final = (
    *("ping:", "hello:", "info:", "config|get:", "slowlog|", "latency|", "acl|getuser:"),
    *("acl|dryrun:", "client|list:", "cluster|info:", "cluster|nodes:", "client|setinfo:"),
)
"""Monitoring or a client's handshake sends these, and copes with NOPERM and NOAUTH."""
OVERHEAD: Final = (
    *PROBES,
    *("auth:", "select:", "client|", "cluster|", "command", "memory|", "shardis|", "role:"),
    *("dbsize:", "replconf:", "multi:", "exec:"),
)
"""Commands that are no request of an application, or that only wrap one."""
SCRIPTS: Final = ("eval", "fcall")
DROPS: Final = {
    "client_output_buffer_limit_disconnections": (
        "client-output-buffer-limit",
        "Make them read faster, or raise that limit.",
    ),
    "client_query_buffer_limit_disconnections": (
        "client-query-buffer-limit",
        "Make them send less at once, or raise that limit.",
    ),
    "evicted_clients": (
        "maxmemory-clients or a lack of memory",
        "Make them read faster, or provide more memory.",
    ),
}


def _refusals(reading: Reading) -> tuple[dict[str, int], int]:
    """Return the recent errors by code, and the number of all recent commands."""
    rejected = {
        name: reading.increase(f"cmdstat_{name}", "rejected_calls")
        for name in reading.status.commands
    }
    probes = sum(count for name, count in rejected.items() if f"{name}:".startswith(PROBES))
    counts = {
        code: reading.increase(f"errorstat_{code}", "count")
        - probes * (code in ("NOAUTH", "NOPERM"))
        for code in sorted(with_prefix(reading.info, "errorstat_").keys() - ROUTINE)
    }
    return counts, reading.increase("total_commands_processed") + sum(rejected.values())


def _outcomes(reading: Reading, prefixes: tuple[str, ...]) -> tuple[int, int]:
    """Return how many recent calls of the commands with these prefixes failed, and of how many."""
    failed = total = 0
    for name in reading.status.commands:
        if f"{name}:".startswith(prefixes):
            rejected = reading.increase(f"cmdstat_{name}", "rejected_calls")
            failed += rejected + reading.increase(f"cmdstat_{name}", "failed_calls")
            total += rejected + reading.increase(f"cmdstat_{name}", "calls")
    return failed, total


def _errors(reading: Reading) -> dict[str, int]:
    codes = sorted(with_prefix(reading.info, "errorstat_"))
    return {code: reading.increase(f"errorstat_{code}", "count") for code in codes}


def _failing(reading: Reading) -> tuple[int, str]:
    """Return how many of what have failed if that is nearly all of them, or else (0, "").

    Unknown commands do not count, because clients probe for features with them.
    """
    hellos = ("publish:",) * ("sentinel_state" in reading.info)
    failures, total = _outcomes(reading, ("",))
    other_failures, others = _outcomes(reading, OVERHEAD + hellos)
    errors, (script_failures, calls) = _errors(reading), _outcomes(reading, SCRIPTS)
    aborted = errors.get("EXECABORT", 0)  # none of a block's commands has run
    requests = failures - other_failures + aborted, total - others + aborted
    # The commands that a script runs before it fails would hide it among all requests.
    scripts = script_failures - errors.get("NOSCRIPT", 0), calls
    # A client gives up if it cannot select its database, so it sends no request that could fail.
    selects = _outcomes(reading, ("select:",))
    for (failed, count), what in (requests, "requests"), (scripts, "scripts"), (selects, "SELECTs"):
        if count > 0 and failed >= count * NEARLY_ALL:
            return min(failed, count), f"{number(count)} {what}"
    return 0, ""


def needs_longer_sample(reading: Reading) -> bool:
    """Return whether there were refusals, but too few to tell their rate."""
    counts, _ = _refusals(reading)
    suspects = _failing(reading)[0], *(counts.get(code, 0) for code in REMEDIES)
    return any(0 < count < PER_MINUTE for count in suspects)


@check("refused", limits=Limits(PER_MINUTE, float("inf")))
def refused(reading: Reading) -> Iterator[Finding]:
    """Commands refused per minute (critical from 10% of all); nearly all fail; clients dropped"""
    window, (counts, total) = reading.window, _refusals(reading)
    is_explained = False
    for code, count in counts.items():
        is_critical = count >= total * CRITICAL_SHARE
        # A few stray refusals in a short window are not extrapolated.
        if (reading.per_minute(count) if is_critical else count) < PER_MINUTE:
            continue
        what = f"{number(count)} commands got {printable(code)} {window}."
        if code in REMEDIES:
            yield (wrong if is_critical else risk)(what, REMEDIES[code])
        elif count >= total * OTHER_SHARE:
            yield risk(what, OTHER_REMEDY, Level.WARNING)
        else:
            continue
        is_explained |= is_critical
    failed, of = _failing(reading)
    if failed >= PER_MINUTE and not is_explained:
        errors = _errors(reading)
        code = max(errors, key=errors.__getitem__, default="")
        usual = f" The most frequent error is {printable(code)}." if code else ""
        yield risk(f"{number(failed)} of {of} failed {window}.{usual}", OTHER_REMEDY)
    for field, (cause, remedy) in DROPS.items():
        if count := reading.increase(field):
            were = "1 client was" if count == 1 else f"{number(count)} clients were"
            yield risk(
                f"{were} disconnected {window}, because of {cause}.",
                f"The server log names them. {remedy}",
            )


CHECKS: Final = (refused,)
