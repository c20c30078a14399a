"""`python -m bench.macro`: measure, print the table, keep the raw samples in build/bench/.

python -m bench.macro                        application workloads, memory, startup and scaling
python -m bench.macro --publish              the same, and update bench/results and the docs
python -m bench.macro --scenario busy-shards heavy commands on all cores, beside a Redis on each
python -m bench.macro --scenario long-commands  the same with commands of a millisecond
python -m bench.macro --scenario few-clients    1, 4 and 50 clients, and one shared connection
python -m bench.macro --scenario throughput  SET, GET and INCR at several pipeline depths
python -m bench.macro --scenario keys10m     the same over ten million loaded keys
python -m bench.macro --scenario shapes      CPU time with more workers and shards
python -m bench.macro --scenario scaling     throughput by CPU count, measured and emulated
python -m bench.macro --scenario scaling --cpus 4,8 --clients 256 --cases cache --rounds 1
python -m bench.macro --scenario mixed       a cache beside other requests, emulated, by shape
python -m bench.macro --scenario busy-saves  BGSAVE of ten million keys beside clients
python -m bench.macro --scenario snapshots   SAVE and restart with ten million keys
python -m bench.macro --scenario memory      bytes per key
python -m bench.macro --scenario startup     time to PONG, idle CPU, PSS
python -m bench.macro --scenario types       hot commands of every data type, by pipeline depth
python -m bench.macro --scenario commands    CPU time of every command beside Redis 8
python -m bench.macro --scenario large       the same with large values and many keys
python -m bench.macro --scenario sorted-sets the same on sorted sets of a thousand and a million
python -m bench.macro --scenario growth      CPU time with ten times the input
python -m bench.macro --scenario density     bytes per element of common shapes of data
python -m bench.macro --scenario several     commands over several keys, on two shards
python -m bench.macro --scenario scripts     EVAL and EVALSHA
python -m bench.macro --scenario bigzset     a sorted set of a million members
python -m bench.macro --scenario types-memory   bytes of each kind of collection
python -m bench.macro --scenario transactions   MULTI, and clients that block
python -m bench.macro --scenario pubsub      PUBLISH to few and many, keyspace events
python -m bench.macro --scenario blocked     ten thousand blocked clients
python -m bench.macro --scenario persistence    saving, loading and writing with the AOF
python -m bench.macro --scenario everysec       SET, LPUSH, HSET with the AOF; also `always`
python -m bench.macro --scenario under-save     write latency during BGSAVE
python -m bench.macro --scenario under-move     write latency during slot migration
python -m bench.macro --scenario stalls         a bystander's longest wait during KEYS, flushes...
python -m bench.macro --scenario fragmentation  memory after keys are deleted, grow or expire
python -m bench.macro --scenario eviction       hit rates when a tenth of the keys fits
python -m bench.macro --scenario resident       PSS at maxmemory while value sizes change
python -m bench.macro --quick                three rounds of short runs
python -m bench.macro --opt-in shardis-1+1@pinned
python -m bench.macro --tree ../old --opt-in shardis-1+1@old
python -m bench.macro --row "spin=--some-option 1"
python -m bench.macro report FILE            the table of an earlier result
python -m bench.macro publish FILE           publish an earlier result

SHARDIS_BENCH_REDIS and SHARDIS_BENCH_VALKEY name other programs as Redis 8 and Valkey 9.
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import signal
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from types import FrameType
from typing import Any, Protocol

from bench.macro import (
    busy_saves,
    busy_shards,
    density,
    few_clients,
    full_memory,
    growth,
    large_sweep,
    machine,
    mixed,
    overview,
    persistence,
    precision,
    publish,
    pubsub,
    report,
    report_scaling,
    scaling,
    scenarios,
    shapes,
    snapshots,
    stalls,
    sweep,
    transactions,
    types,
    under_move,
    under_save,
)
from bench.macro.every_command import COMMANDS
from bench.macro.large_cases import LARGE_CASES
from bench.macro.servers import (
    DEFAULT,
    FIXED,
    NEWEST,
    OPT_IN,
    OVERVIEW,
    SHAPES,
    STANDARD,
    ServerFailed,
    Variant,
    of_tree,
    program_of,
    with_options,
)
from bench.macro.sorted_set_cases import SORTED_SETS
from bench.macro.targets import BASELINE
from bench.macro.type_cases import BIG_ZSET, LOGGED, SCRIPTS, SEVERAL_KEYS, TYPES
from bench.macro.workloads import MIXED, WORKLOADS
from scripts import oracles

CASES = {
    "types": TYPES,
    "commands": COMMANDS,
    "sorted-sets": SORTED_SETS,
    "bigzset": BIG_ZSET,
    "several": SEVERAL_KEYS,
    "scripts": SCRIPTS,
    "everysec": LOGGED,
    "always": LOGGED,
}
SURVEYS = {
    "commands": sweep.sweep,
    "sorted-sets": sweep.sweep,
    "everysec": persistence.logged("everysec"),
    "always": persistence.logged("always"),
}
RATES = {"transactions": transactions.RATES, "pubsub": pubsub.RATES}
INTERLEAVED = {"shapes": shapes.shapes, "snapshots": snapshots.snapshots}
PLAIN = {
    "memory": scenarios.memory,
    "startup": scenarios.startup,
    "types-memory": types.types_memory,
    "blocked": transactions.blocked,
    "persistence": persistence.persistence,
    "under-save": under_save.under_save,
    "under-move": under_move.under_move,
    "fragmentation": full_memory.fragmentation,
    "resident": full_memory.resident,
    "eviction": full_memory.eviction,
}
HEAVY = {"busy-shards": busy_shards.REQUESTS, "long-commands": busy_shards.LONG_REQUESTS}
OWN_SERVERS = ("scaling", "mixed", "busy-saves", "few-clients", "growth", *HEAVY)  # without --rows
RESULTS = machine.ROOT / "build" / "bench"
# Scenario -> default rounds, seconds per run and pipeline depths.
SCENARIOS: dict[str, tuple[int, float, str]] = {
    "overview": (6, 0.5, ""),
    "snapshots": (3, 0.0, ""),
    "mixed": (3, 0.0, ""),
    "busy-saves": (3, 0.0, ""),
    "busy-shards": (9, 0.4, ""),
    "long-commands": (9, 1.5, ""),
    "few-clients": (9, 0.4, ""),
    "scaling": (3, 0.5, ""),
    "throughput": (7, 1.5, "1,16,50"),
    "keys10m": (7, 1.5, "1,16,50"),
    "shapes": (7, 1.5, "16"),
    "memory": (1, 0.0, ""),
    "startup": (1, 0.0, ""),
    "types": (5, 0.7, "1,16,50"),
    "commands": (3, 0.015, "50"),
    "sorted-sets": (5, 0.015, "50"),
    "large": (3, 0.0, ""),
    "growth": (1, 0.0, ""),
    "density": (1, 0.0, ""),
    "bigzset": (5, 1.0, "16"),
    "several": (5, 1.0, "1,16"),
    "scripts": (5, 0.5, "1,16,50"),
    "types-memory": (1, 0.0, ""),
    "transactions": (7, 1.0, ""),
    "pubsub": (7, 1.0, ""),
    "blocked": (1, 0.0, ""),
    "persistence": (1, 0.0, "1,16"),
    "everysec": (5, 0.7, "1,16,50"),
    "always": (5, 1.0, "1"),
    "under-save": (1, 0.0, ""),
    "under-move": (1, 0.0, ""),
    "stalls": (1, 0.0, ""),
    "fragmentation": (1, 0.0, ""),
    "resident": (1, 0.0, ""),
    "eviction": (1, 0.0, ""),
}
QUICK_ROUNDS, QUICK_SECONDS = 3, 0.4
ENDPOINT = "shardis-1+1"  # the default row for the data type scenarios
TWO_SHARDS = "shardis-1+2"
THREE_SHARDS = "shardis-2+3"


def _counts(text: str) -> tuple[int, ...]:
    words = text.split(",")
    if not all(word.isdecimal() and int(word) for word in words):
        raise argparse.ArgumentTypeError("expected positive numbers, separated by commas")
    return tuple(sorted(set(map(int, words))))


def arguments(args: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.macro", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("--scenario", choices=SCENARIOS, default="overview")
    parser.add_argument("--rounds", type=int, help="default by scenario, with --quick at most 3")
    parser.add_argument("--seconds", type=float, help="length of a run; default by scenario")
    parser.add_argument("--quick", action="store_true", help="run a shorter benchmark")
    parser.add_argument("--depths", help="pipeline depths")
    parser.add_argument("--rows", help="only these rows, by name (standard or opt-in)")
    parser.add_argument("--cases", help="only these cases, by name")
    parser.add_argument("--cpus", type=_counts, default=(), help="scaling: only these CPU counts")
    parser.add_argument("--clients", type=_counts, default=(), help="scaling: client counts")
    parser.add_argument("--no-scaling", action="store_true", help="overview: skip that sweep")
    parser.add_argument(
        "--opt-in",
        default="",
        help="add optional rows: " + ", ".join(variant.name for variant in OPT_IN),
    )
    parser.add_argument(
        "--row",
        action="append",
        default=[],
        metavar="NAME=OPTIONS",
        help="add a row with custom server options",
    )
    parser.add_argument(
        "--tree",
        type=Path,
        help="another built tree, whose rows are shardis-1+1@FOLDER and so on",
    )
    parser.add_argument("--seed", type=int, help="random seed for the order of runs")
    parser.add_argument("--keys", type=int, help="number of distinct keys; default 100000")
    parser.add_argument("--memory-keys", type=int, default=2_000_000)
    parser.add_argument("--starts", type=int, default=5)
    parser.add_argument("--idle-seconds", type=float, default=2.0)
    parser.add_argument("--no-save", action="store_true", help="print only, keep no result file")
    parser.add_argument("--publish", action="store_true", help="update bench/results and the docs")
    return parser.parse_args(args)


def select(chosen: argparse.Namespace) -> list[Variant]:
    """Return the servers (rows) to measure, with the baseline first. Exits on an unknown name."""
    trees = of_tree(chosen.tree.resolve()) if chosen.tree else ()
    known = {variant.name: variant for variant in (*STANDARD, *OPT_IN, *OVERVIEW, *trees)}
    names = [variant.name for variant in STANDARD]
    baseline = NEWEST if chosen.scenario in ("overview", "commands", "snapshots") else BASELINE
    if chosen.scenario in ("commands", "snapshots"):
        names = [baseline, DEFAULT, FIXED]
    elif chosen.scenario == "stalls":
        baseline = NEWEST
        names = [baseline, "valkey9", DEFAULT, THREE_SHARDS]
    elif chosen.scenario == "sorted-sets":
        baseline = NEWEST
        names = [baseline, DEFAULT]
    elif chosen.scenario == "density":
        baseline = NEWEST
        names = [baseline, "valkey9", DEFAULT]
    elif chosen.scenario == "large":
        baseline = NEWEST
        names = [baseline, THREE_SHARDS]
    elif chosen.scenario == "overview":
        names = [variant.name for variant in OVERVIEW]
        for release in (NEWEST, "valkey9"):
            if program_of(release) is None:
                names = [name for name in names if not name.startswith(release)]
                scenarios.say(oracles.advice(release))
        if NEWEST not in names:
            baseline = BASELINE
            names.insert(0, baseline)
    elif chosen.scenario in ("types-memory", *CASES):
        names = [BASELINE, TWO_SHARDS if chosen.scenario == "several" else ENDPOINT]
        if chosen.scenario == "scripts":
            names.append(TWO_SHARDS)
    elif chosen.scenario == "shapes":
        names = [BASELINE, "floor", *SHAPES]
    elif chosen.scenario in ("persistence", "under-save", "fragmentation", "eviction"):
        names = [BASELINE, ENDPOINT]
    elif chosen.scenario == "resident":
        names = [BASELINE, "shardis-2+2"]
    elif chosen.scenario == "under-move":
        names = [THREE_SHARDS]
    elif chosen.scenario in (*RATES, "blocked"):
        names = [BASELINE, ENDPOINT, TWO_SHARDS]
    elif shutil.which("nutcracker") is None and not Path("/usr/sbin/nutcracker").exists():
        names.remove("twemproxy")
        scenarios.say("nutcracker is not installed: no twemproxy row")
    if chosen.scenario in ("memory", "startup"):
        names.remove("floor")  # it stores nothing and has no INFO
    if chosen.rows:
        names = [baseline, *(name for name in chosen.rows.split(",") if name != baseline)]
    names += [name for name in chosen.opt_in.split(",") if name and name not in names]
    unknown = [name for name in names if name not in known]
    if unknown:
        raise SystemExit(f"unknown rows: {', '.join(unknown)}; there are {', '.join(known)}")
    return [known[name] for name in names] + [with_options(text) for text in chosen.row]


class Named(Protocol):
    @property
    def name(self) -> str: ...


def select_cases[Measured: Named](
    chosen: argparse.Namespace, cases: Sequence[Measured]
) -> list[Measured]:
    """Return the cases that --cases names, or all of them by default. Exits on an unknown name."""
    known = {case.name: case for case in cases}
    names = chosen.cases.split(",") if chosen.cases else list(known)
    unknown = [name for name in names if name not in known]
    if unknown:
        raise SystemExit(f"unknown cases: {', '.join(unknown)}; there are {', '.join(known)}")
    return [known[name] for name in names]


def measure(chosen: argparse.Namespace) -> dict[str, Any]:
    variants = [] if chosen.scenario in OWN_SERVERS else select(chosen)
    loaded = 10_000_000 if chosen.scenario in ("keys10m", "snapshots", "busy-saves") else 0
    keys = chosen.keys or loaded or (stalls.KEYS if chosen.scenario == "stalls" else 100_000)
    rounds, seconds, depths = SCENARIOS[chosen.scenario]
    if chosen.quick:
        rounds, seconds = min(rounds, QUICK_ROUNDS), min(seconds, QUICK_SECONDS)
    options = scenarios.Options(
        rounds=chosen.rounds or rounds,
        seconds=chosen.seconds or seconds,
        depths=tuple(int(depth) for depth in (chosen.depths or depths).split(",") if depth),
        seed=chosen.seed if chosen.seed is not None else time.time_ns() % 1_000_000,
        keys=keys,
        preload=keys if loaded else 0,
        memory_keys=chosen.memory_keys,
        starts=chosen.starts,
        idle_seconds=chosen.idle_seconds,
        rounds_max=precision.ROUNDS_MAX if chosen.publish else 0,
    )
    facts = machine.describe()
    # A partial scaling sweep may be published, because its report states what it covers.
    is_partial = (chosen.rows or chosen.cases) and chosen.scenario != "scaling"
    if chosen.publish and (facts["dirty"] or is_partial):
        raise SystemExit("--publish needs a clean Git tree, and all rows and cases.")
    rows = ", ".join(variant.name for variant in variants) or "its own"
    scenarios.say(f"seed {options.seed}; rows: {rows}")
    result: dict[str, Any] = {
        "scenario": chosen.scenario,
        "machine": facts,
        "options": asdict(options),
        "rows": [variant.name for variant in variants],
        "about": {variant.name: variant.about for variant in variants},
    }
    if chosen.scenario == "overview":
        result |= overview.overview(variants, options, select_cases(chosen, WORKLOADS))
        if chosen.rows or chosen.cases or chosen.no_scaling:
            return result
    if chosen.scenario in ("overview", "scaling"):
        cases = select_cases(chosen, scaling.CASES if chosen.cases else scaling.DEFAULT_CASES)
        swept = scaling.sweep(options, cases, chosen.cpus, chosen.clients)
        return {**result, "scaling": swept, "failed": result.get("failed", {}) | swept["failed"]}
    if chosen.scenario == "mixed":
        return result | mixed.mixed(options, select_cases(chosen, MIXED))
    if chosen.scenario == "busy-saves":
        return result | busy_saves.busy_saves(options)
    if chosen.scenario in HEAVY:
        part = busy_shards.busy_shards(options, select_cases(chosen, HEAVY[chosen.scenario]))
        return result | {publish.PARTS[chosen.scenario]: part, "failed": {}}
    if chosen.scenario == "few-clients":
        return result | few_clients.few_clients(options, select_cases(chosen, few_clients.LOADS))
    if chosen.scenario == "large":
        return result | large_sweep.sweep(variants, options, select_cases(chosen, LARGE_CASES))
    if chosen.scenario == "growth":
        return result | growth.growth(options, select_cases(chosen, growth.TASKS))
    if chosen.scenario == "density":
        return result | density.density(variants, select_cases(chosen, density.SHAPES))
    if chosen.scenario == "stalls":
        return result | stalls.stalls(variants, options)
    if chosen.scenario in CASES:
        survey = SURVEYS.get(chosen.scenario, types.rounds_of_all)
        return {**result, **survey(variants, options, select_cases(chosen, CASES[chosen.scenario]))}
    if chosen.scenario in PLAIN:
        measured = PLAIN[chosen.scenario](variants, options)
        return {**result, "measured": measured["rows"], "failed": measured["failed"]}
    if chosen.scenario in RATES:
        rates = select_cases(chosen, RATES[chosen.scenario])
        return {**result, **transactions.transactions(variants, options, rates)}
    return {**result, **INTERLEAVED.get(chosen.scenario, scenarios.throughput)(variants, options)}


def save(result: dict[str, Any]) -> Path:
    facts = result["machine"]
    moment = re.sub(r"[^0-9T]", "", facts["time"][:19])
    name = f"{moment}-{result['scenario']}-{facts['commit']}{'-dirty' * facts['dirty']}.json"
    RESULTS.mkdir(parents=True, exist_ok=True)
    path = RESULTS / name
    path.write_text(json.dumps(result, indent=1) + "\n")
    if "scaling" in result and (plot := report_scaling.Report(result["scaling"]).svg()):
        path.with_suffix(".svg").write_text(plot)
        scenarios.say(f"scaling plot: {path.with_suffix('.svg')}")
    return path


def _terminate(signum: int, frame: FrameType | None) -> None:
    raise SystemExit(128 + signum)  # so that every `finally` stops its servers


def main(args: list[str] | None = None) -> int:
    arguments_given = sys.argv[1:] if args is None else args
    if arguments_given[:1] == ["report"]:
        for path in arguments_given[1:]:
            sys.stdout.write(report.render(json.loads(Path(path).read_text())))
        return 0
    if arguments_given[:1] == ["publish"] and len(arguments_given) == 2:
        publish.publish(json.loads(Path(arguments_given[1]).read_text()), machine.ROOT)
        return 0
    chosen = arguments(arguments_given)
    signal.signal(signal.SIGTERM, _terminate)
    try:
        result = measure(chosen)
    except ServerFailed as failure:
        scenarios.say(str(failure))
        return 1
    sys.stdout.write(report.render(result))
    if not chosen.no_save:
        scenarios.say(f"raw samples: {save(result)}")
    if chosen.publish:
        publish.publish(result, machine.ROOT)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
