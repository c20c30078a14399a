"""Measures how the CPU time per command grows with the number of workers and shards.

A client's pipeline is split among the shards. More shards therefore mean smaller messages between
processes, and more overhead per command. The benchmark compares CPU time, because throughput does
not show this overhead when there are more processes than CPUs.
"""

from __future__ import annotations

import itertools
import random
import statistics
from collections.abc import Sequence
from typing import Any

from bench.macro import load
from bench.macro.scenarios import Options, say, session
from bench.macro.servers import ServerFailed, Variant
from bench.macro.targets import BASELINE, SHAPES
from bench.macro.throughput import geometric_mean, table

TESTS = ("SET", "GET")
CLIENTS = (50, 400)
ONE = "shardis-1+1"  # the baseline: one worker and one shard


def shapes(variants: Sequence[Variant], options: Options) -> dict[str, Any]:
    """Measure SET and GET on every server, with each number of connections in CLIENTS.

    The servers take turns in each round. Return the samples, the failures and the requests per run.
    """
    order = random.Random(options.seed)
    (depth,) = options.depths
    samples: list[dict[str, Any]] = []
    with session() as opened:
        for variant in variants:
            opened.start(variant)
        baseline = opened.servers.get(BASELINE)
        if baseline is None:
            raise ServerFailed(f"{BASELINE} is needed to compare with: {opened.failed}")
        requests = load.calibrate(baseline, "GET", depth, options.keys, options.seconds)
        for name, server in list(opened.servers.items()):
            for test in TESTS:  # an uncounted warm-up run
                opened.attempt(name, load.run, server, test, depth, requests // 4, options.keys)
        for number in range(options.rounds):
            for clients, test in itertools.product(CLIENTS, TESTS):
                names = list(opened.servers)
                order.shuffle(names)
                for name in names:
                    server = opened.servers[name]
                    sample = opened.attempt(
                        name, load.run, server, test, depth, requests, options.keys, clients
                    )
                    if sample is not None:
                        key = {"row": name, "round": number, "clients": clients, "test": test}
                        samples.append({**key, **sample.as_dict()})
            say(f"round {number + 1} of {options.rounds}")
        failed = dict(opened.failed)
    return {"samples": samples, "failed": failed, "requests": requests}


def render(result: dict[str, Any]) -> str:
    """Format the results as Markdown, with a table of CPU time for each number of clients.

    A list follows, which says whether each target in SHAPES was met.
    """
    by_key = {(s["row"], s["clients"], s["test"], s["round"]): s for s in result["samples"]}
    rounds = range(result["options"]["rounds"])

    def median(row: str, clients: int, test: str, field: str) -> float | None:
        found = [by_key.get((row, clients, test, number)) for number in rounds]
        values = [sample[field] for sample in found if sample is not None]
        return statistics.median(values) if values else None

    def ratio(row: str, base: str, clients: int) -> float | None:
        """Return the CPU time of server `row` divided by that of server `base`, or None if unknown.

        The result is the geometric mean for SET and GET, with `clients` connections.
        """
        ratios = []
        for test in TESTS:
            pairs = [
                (by_key.get((row, clients, test, n)), by_key.get((base, clients, test, n)))
                for n in rounds
            ]
            known = [own["cpu_us"] / other["cpu_us"] for own, other in pairs if own and other]
            ratios.append(statistics.median(known) if known else None)
        return geometric_mean(ratios)

    def cell(value: float | None, digits: int = 2) -> str:
        return "-" if value is None else f"{value:,.{digits}f}"

    parts = []
    verdicts = []
    for clients in CLIENTS:
        lines = []
        for row in result["rows"]:
            used = [cell(median(row, clients, test, "cpu_us")) for test in TESTS]
            rps = [median(row, clients, test, "rps") for test in TESTS]
            shown = [cell(value and value / 1e3, 0) for value in rps]
            ratios = [cell(ratio(row, base, clients)) for base in (ONE, BASELINE)]
            lines.append([row, " / ".join(used), *ratios, " / ".join(shown)])
            if row in SHAPES:
                measured = ratio(row, ONE, clients)
                verdict = "target" if measured and measured <= SHAPES[row] else "missed"
                verdicts.append(
                    f"- {row}, {clients} clients: {cell(measured)} times the processor time of "
                    f"{ONE} (target at most {SHAPES[row]}): **{verdict}**"
                )
        header = [f"{clients} clients", "CPU us/command", f"ratio to {ONE}"]
        parts.append(table([*header, f"ratio to {BASELINE}", "k/s"], lines))
    return "\n\n".join([*parts, "\n".join(verdicts)])
