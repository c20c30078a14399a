"""Run Redis 7.4's tests/sentinel, tests/cluster and unit/cluster against shardis.

python -m scripts.redis_suite.cluster CHECKOUT                         everything
python -m scripts.redis_suite.cluster CHECKOUT sentinel                one suite
python -m scripts.redis_suite.cluster CHECKOUT cluster/02 unit/links   files that start like this

Needs Tcl with its tls package, openssl and util-linux.
The suites are edited to use this script's ports and directory, to allow a minute for a server to
start, and to complete TLS handshakes at once. No assertion is changed.
"""

from __future__ import annotations

import argparse
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from threading import Event

from scripts.redis_suite import runner
from scripts.redis_suite.tally import Tally

SUITES = {
    "sentinel": "tests/sentinel/tests",
    "cluster": "tests/cluster/tests",
    "unit": "tests/unit/cluster",
}
DISABLED_UPSTREAM = ("20-half-migrated-slot", "21-many-slot-migration")
ALSO_WITH_TLS = ("15-cluster-slots", "cluster-response-tls")
PORTS = 60
OWN_SESSION = "setsid setpriv --pdeathsig KILL"
"""A command prefix that starts a server in its own session.

Linux shares CPU time between sessions, so twenty servers in one would starve on a busy machine.
"""


def adapt(folder: Path, port: int, closed_ports: tuple[int, int]) -> None:
    """Edit the copy of Redis's cluster and Sentinel suites in `folder` to run against shardis.

    Their servers will use the ports from `port` up. `closed_ports` must be reserved ports with no
    listener, for the tests that need an unreachable address.
    """
    closed, other = closed_ports
    edits = [
        ("instances.tcl", r"(?<=_base_port )\d+", port),
        ("instances.tcl", r"(?<=_port_count )\d+", PORTS),
        # Give a server a minute to start.
        ("instances.tcl", r"(?<=\$port )100(?=\])", 1200),
        ("sentinel/tests/12-master-reboot.tcl", r"(?<=\$port )100(?=\])", 1200),
        # Replace the tests' made-up addresses, and keep their files inside `folder`.
        ("sentinel/tests/includes/sentinel.conf", r"10\.0\.0\.1 30000", f"127.0.0.1 {closed}"),
        ("sentinel/tests/07-down-conditions.tcl", "34567", closed),
        ("sentinel/tests/07-down-conditions.tcl", "(?<=set dir )/", folder / "tests"),
        ("sentinel/tests/15-config-set-config-get.tcl", r"\b1234\b", closed),
        ("sentinel/tests/15-config-set-config-get.tcl", r"\b111\b", other),
        # Tcl postpones the TLS handshake until the first command, which can come after the server's
        # ten-second handshake timeout.
        ("support/redis.tcl", r"::tls::socket \$server \$port\]", r"\g<0>; ::tls::handshake $fd"),
    ]
    for name, pattern, replacement in edits:
        file = folder / "tests" / name
        text, count = re.subn(pattern, str(replacement), file.read_text())
        if not count:
            raise SystemExit(f"tests/{name} is not from Redis 7.4: it lacks {pattern}")
        file.write_text(text)
    for suite in ("cluster", "sentinel"):
        (folder / "tests" / suite / "tmp").mkdir()
    server, sentinel = folder / "src/redis-server", folder / "src/redis-sentinel"
    server.write_text(server.read_text().replace("exec ", f"exec {OWN_SESSION} ", 1))
    sentinel.write_text(server.read_text().replace("router.main", "sentinel.main"))
    sentinel.chmod(0o755)


def make_certificates(checkout: Path, folder: Path) -> None:
    (folder / "tests/tls").mkdir(exist_ok=True)
    # Use a standard Diffie-Hellman group, because generating one can take minutes.
    group = ["openssl", "genpkey", "-genparam", "-algorithm", "DH", "-pkeyopt", "group:ffdhe2048"]
    script = str(checkout.resolve() / "utils/gen-test-certs.sh")
    for command in ([*group, "-out", "tests/tls/redis.dh"], ["bash", script]):
        subprocess.run(command, cwd=folder, check=True, capture_output=True)


def command_for(suite: str, files: list[Path], options: argparse.Namespace) -> list[str]:
    directives = {
        "bind": "127.0.0.1",
        "pidfile": "redis.pid",
        "sched-batch": "no",  # as on a machine with a CPU for each process
    }
    shape = {"shards": options.shards, "io-workers": options.workers}
    directives |= {name: str(count) for name, count in shape.items() if count is not None}
    if suite != "sentinel":
        directives["cluster-member"] = "server"
    if suite == "unit":
        command = ["tclsh", "tests/test_helper.tcl", "--durable", "--clients", "1"]
        command += ["--baseport", str(options.port), "--portcount", str(PORTS)]
    else:
        command = ["tclsh", f"tests/{suite}/run.tcl"]
    for file in files:
        command += ["--single", f"unit/cluster/{file.stem}" if suite == "unit" else file.name]
    for pair in directives.items():
        command += ["--config", *pair]
    return [*command, "--dont-clean"]


def run(suite: str, files: list[Path], options: argparse.Namespace, *, tls: bool) -> str:
    """Run the test `files` with the Tcl runner of `suite`, and return the runner's output."""
    logs: Path = options.logs / f"{suite}-{files[0].stem}{'-tls' * tls}"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    with (
        tempfile.TemporaryDirectory(prefix="suite-", ignore_cleanup_errors=True) as name,
        socket.socket() as closed,
        socket.socket() as other,
    ):
        folder = Path(name)
        closed.bind(("127.0.0.1", 0))
        other.bind(("127.0.0.1", 0))
        runner.prepare(options.checkout, folder, [])
        adapt(folder, options.port, (closed.getsockname()[1], other.getsockname()[1]))
        if tls:
            make_certificates(options.checkout, folder)
        command = command_for(suite, files, options) + ["--tls"] * tls
        try:
            runner.execute(command, folder, logs / "suite.log", options.timeout, Event())
        finally:
            for pattern in ("*/tmp/*/*.txt", "tmp/*/std*"):
                for log in (folder / "tests").glob(pattern):
                    shutil.copy(log, logs / f"{log.parent.name}.{log.name}")
    return (logs / "suite.log").read_text(errors="replace")


def run_suites(options: argparse.Namespace) -> Iterator[Tally]:
    for suite, folder in SUITES.items():
        files = [
            file
            for file in sorted((options.checkout / folder).glob("*.tcl"))
            if f"{suite}/{file.name}".startswith(tuple(options.names))
            and file.stem not in DISABLED_UPSTREAM
        ]
        if not files:
            continue
        tally = Tally(files, sorted((options.checkout / folder).glob("includes/*.tcl")))
        # Run the files of unit/cluster one by one, because an exception in one would end the run.
        for batch in [[file] for file in files] if suite == "unit" else [files]:
            tally.read(run(suite, batch, options, tls=False))
        if secure := [file for file in files if file.stem in ALSO_WITH_TLS]:
            tally.read(run(suite, secure, options, tls=True))
        print(*tally.report(folder), sep="\n", flush=True)
        yield tally


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m scripts.redis_suite.cluster",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("checkout", type=Path, help="Redis 7.4 source tree")
    parser.add_argument("names", nargs="*", default=[""], help="prefixes of SUITE/FILE")
    parser.add_argument("--logs", type=Path, default=runner.ROOT / "build/redis-suite/cluster")
    parser.add_argument("--shards", type=int, help="fixed shard count (default: auto)")
    parser.add_argument("--workers", type=int, help="fixed worker count (default: auto)")
    parser.add_argument("--port", type=int, default=22600, help="first port")
    parser.add_argument("--timeout", type=int, default=3600, help="seconds allowed per Tcl run")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    # The suite resets whichever server it finds on a port, so two runs must not share a range.
    with socket.socket(type=socket.SOCK_DGRAM) as reservation:
        try:
            reservation.bind(("127.0.0.1", options.port))
        except OSError:
            parser.error(f"another run uses port {options.port}; pass a --port 100 lower")
        tallies = list(run_suites(options))
    if not tallies:
        parser.error("no test file matches")
    print(f"Logs: {options.logs}")
    sys.exit(any(tally.has_failures for tally in tallies))


if __name__ == "__main__":
    main()
