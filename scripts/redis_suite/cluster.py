"""Run Redis 7.2's tests/cluster and unit/cluster with `cluster-member server`.

python -m scripts.redis_suite.cluster CHECKOUT             all files
python -m scripts.redis_suite.cluster CHECKOUT 02 links    files whose names start like this

Each file gets fresh servers, only as many as it uses. The tests are unchanged, except that
pause_process and resume_process also signal a server's child processes, and that a server may
take a minute to start.
"""

from __future__ import annotations

import argparse
import re
import shutil
import signal
import socket
import sys
import tempfile
from collections import Counter
from pathlib import Path
from threading import Event

from scripts.redis_suite import runner

INSTANCES_MAX = 20
# Files that use other instances than those of the clusters they create.
INSTANCES = {"00": 6, "19": 4, "22": 2, "28": 20}
CREATES = re.compile(r"^\s*(?:create_cluster|cluster_create)\w* (\d+) (\d+)", re.MULTILINE)
PASSED = re.compile(r"^\[ok\]|^(?!Cleanup).*\bOK$", re.MULTILINE)
FAILED = re.compile(r"^\[(?:err|exception|TIMEOUT)\].*|^.*FAILED.*", re.MULTILINE)
FOLLOW_UP = "FAILED: caught an error in the test"  # printed after every failed assertion
FINISHED = re.compile(r"GOOD! No errors|test\(s\) failed|The End")


def command_for(file: Path, folder: Path, port: int) -> list[str]:
    if file.parent.name == "cluster":
        return [
            *("tclsh", "tests/test_helper.tcl", "--single", f"unit/cluster/{file.stem}"),
            *("--durable", "--clients", "1", "--baseport", str(port), "--portcount", "60"),
        ]
    sizes = [int(a) + int(b) for a, b in CREATES.findall(file.read_text())]
    count = INSTANCES.get(file.name[:2]) or max(sizes, default=INSTANCES_MAX)
    script = folder / "tests/cluster/run.tcl"
    setup = f"set ::redis_base_port {port}; set ::instances_count {count}"
    script.write_text(script.read_text().replace(f"set ::instances_count {INSTANCES_MAX}", setup))
    # After five seconds the suite would start a second server in the same directory.
    starter = folder / "tests/instances.tcl"
    starter.write_text(starter.read_text().replace("$port 100]", "$port 1200]"))
    (folder / "tests/cluster/tmp").mkdir()
    return ["tclsh", "tests/cluster/run.tcl", "--single", file.name]


def run_file(file: Path, options: argparse.Namespace) -> Counter[str]:
    logs = options.logs / file.stem
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    directives = {
        "cluster-member": "server",
        "bind": "127.0.0.1",
        "pidfile": "redis.pid",
        "shards": str(options.shards),
        "io-workers": str(options.workers),
    }
    with tempfile.TemporaryDirectory(prefix="suite-", ignore_cleanup_errors=True) as name:
        folder = Path(name)
        runner.prepare(options.checkout, folder, [])
        command = [*command_for(file, folder, options.port), "--dont-clean"]
        command += [word for pair in directives.items() for word in ("--config", *pair)]
        runner.execute(command, folder, logs / "suite.log", options.timeout, Event())
        for pattern in ("cluster/tmp/*/*.txt", "tmp/*/std*"):
            for log in (folder / "tests").glob(pattern):
                shutil.copy(log, logs / f"{log.parent.name}.{log.name}")
    output = (logs / "suite.log").read_text(errors="replace")
    failures = [line for line in FAILED.findall(output) if line.strip() != FOLLOW_UP]
    if not failures and not FINISHED.search(output):
        failures = ["the file did not finish"]
    counts = Counter(passed=len(PASSED.findall(output)), failed=len(failures))
    print(f"{file.stem}: {counts['passed']} passed", *failures, sep="\n  ", flush=True)
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m scripts.redis_suite.cluster",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("checkout", type=Path, help="Redis 7.2 source tree")
    parser.add_argument("names", nargs="*", default=[""], help="prefixes of file names")
    parser.add_argument("--logs", type=Path, default=runner.ROOT / "build/redis-suite/cluster")
    parser.add_argument("--shards", type=int, default=2)
    parser.add_argument("--workers", type=int, default=1)
    parser.add_argument("--port", type=int, default=22600, help="first port")
    parser.add_argument("--timeout", type=int, default=900, help="seconds allowed per file")
    options = parser.parse_args()
    files = [
        file
        for folder in ("tests/cluster/tests", "tests/unit/cluster")
        for file in sorted((options.checkout / folder).glob("*.tcl"))
        if file.name.startswith(tuple(options.names))
    ]
    if not files:
        parser.error("no test file matches")
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    # The suite resets whichever server it finds on a port, so two runs must not share a range.
    with socket.socket(type=socket.SOCK_DGRAM) as reservation:
        try:
            reservation.bind(("127.0.0.1", options.port))
        except OSError:
            parser.error(f"another run uses port {options.port}; pass a --port 100 lower")
        total = sum((run_file(file, options) for file in files), Counter[str]())
    print(f"{total['passed']} passed, {total['failed']} failed. Logs: {options.logs}")
    sys.exit(bool(total["failed"]))


if __name__ == "__main__":
    main()
