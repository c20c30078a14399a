"""Long reads of time series: a bystander's longest wait, and the rise in peak memory.

    python -m bench.modules.series_stalls [--series N] [--shards N] [--redistimeseries PATH]

`busy` is the most CPU time that one server process spent during one of the bystander's requests.
Unlike the wait, it does not depend on what else the machine is running.
"""

from __future__ import annotations

import argparse
import multiprocessing
import socket
import sys
import time
from pathlib import Path
from typing import Any, Final

from bench.macro import load, process
from bench.macro.cases import encode
from bench.macro.servers import Server, ServerFailed
from bench.macro.stalls import Client
from bench.modules.servers import with_reference

SAMPLES: Final = 100  # of each series. One more series has as many as all others together.
GROUPS: Final = 100
START_MS: Final = 1_700_000_000_000
QUERIES: Final = (
    "TS.QUERYINDEX kind=cpu",
    "TS.MGET WITHLABELS FILTER kind=cpu",
    "TS.MRANGE - + AGGREGATION avg 60000 FILTER kind=cpu",
    "TS.MRANGE - + FILTER kind=cpu",
    "TS.MREVRANGE - + FILTER kind=cpu GROUPBY host REDUCE max",
    "TS.MRANGE - + FILTER kind=cpu GROUPBY kind REDUCE sum",
    "TS.MRANGE - + FILTER kind=all",
    "TS.RANGE all - +",
)
END: Final = b"$7\r\nthe end\r\n"


def fill(server: Server, series: int) -> None:
    call = Client(server.port)
    for group in range(GROUPS):
        key = f"cpu:{group}"
        call("TS.CREATE", key, "LABELS", "kind", "cpu", "host", group)
        call("TS.MADD", *(w for n in range(SAMPLES) for w in (key, START_MS + n * 1000, n + 0.5)))
    copies = [b"COPY cpu:%d cpu:%d\r\n" % (n % GROUPS, n) for n in range(GROUPS, series)]
    chunks = (copies[at : at + 500] for at in range(0, len(copies), 500))
    load.pipeline(server, [(b"".join(chunk), len(chunk)) for chunk in chunks])
    call("TS.CREATE", "all", "LABELS", "kind", "all")
    words = (word for n in range(1000) for word in (b"all", b"@@@@@@@@@@%03d" % n, b"%d.5" % n))
    request = encode([b"TS.MADD", *words])
    starts = range(START_MS // 1000, START_MS // 1000 + series * SAMPLES // 1000)
    for start in starts:
        call.socket.sendall(request.replace(b"@" * 10, b"%d" % start))
        call.file.read(len(b"*1000\r\n") + 1000 * len(b":%d\r\n" % START_MS))


def main_thread_seconds(pid: int) -> float:
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9


def probe(port: int, pids: list[int], worst: Any) -> None:
    """Keep the longest wait, and the most CPU time during one, in `worst`."""
    client = Client(port)
    for n in range(1 << 62):
        before, began = list(map(main_thread_seconds, pids)), time.perf_counter()
        client("GET", f"probe:{n % 64}")
        waited = time.perf_counter() - began
        busy = max(main_thread_seconds(pid) - old for pid, old in zip(pids, before, strict=True))
        worst[:] = max(worst[0], waited), max(worst[1], busy)
        time.sleep(0.002)


def resident_bytes(pids: list[int]) -> int:
    return sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids) * 4096


def read_reply(port: int, query: str, pids: list[int]) -> tuple[int, int]:
    """Run a query. Return the size of its reply, and the highest RSS of the processes meanwhile."""
    size, peak, last = 0, 0, b""
    with socket.create_connection(("127.0.0.1", port), timeout=0.005) as connection:
        connection.sendall(encode(query.encode().split()) + encode([b"ECHO", b"the end"]))
        while not last.endswith(END):
            peak = max(peak, resident_bytes(pids))
            try:
                data = connection.recv(4 << 20)
            except TimeoutError:
                continue
            if not data or (size == 0 and data.startswith(b"-")):
                raise ServerFailed(f"{query}: {data[:200]!r}")
            size, last = size + len(data), last[-len(END) :] + data[-len(END) :]
    return size, peak


def measure(server: Server, query: str) -> str:
    pids = [pid for root in server.roots for pid in process.tree(root)]
    worst = multiprocessing.Array("d", 2, lock=False)
    bystander = multiprocessing.get_context("fork").Process(
        target=probe, args=(server.port, pids, worst)
    )
    bystander.start()
    try:
        time.sleep(0.3)
        before, cpu = resident_bytes(pids), process.cpu_seconds(server.roots)
        size, peak = read_reply(server.port, query, pids)
        cpu = process.cpu_seconds(server.roots) - cpu
        time.sleep(0.05)
    finally:
        bystander.kill()
        bystander.join()
    return (
        f"wait {worst[0] * 1000:4.0f} ms, busy {worst[1] * 1000:4.0f} ms, CPU {cpu:5.2f} s, "
        f"reply {size / 1e6:3.0f} MB, memory {(peak - before) / 1e6:+5.0f} MB"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description="Benchmark long reads of time series.")
    parser.add_argument("--series", type=int, default=100_000)
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--redistimeseries", metavar="PATH", help="the module to compare with")
    options = parser.parse_args()
    module = options.redistimeseries
    with with_reference("RedisTimeSeries", "redis72", module, options.shards) as servers:
        for name, server in servers.items():
            fill(server, options.series)
            for query in QUERIES:
                sys.stdout.write(f"{name}: {measure(server, query)}: {query}\n")


if __name__ == "__main__":
    main()
