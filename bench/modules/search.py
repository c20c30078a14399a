"""What search costs on a seeded Zipf corpus, optionally beside another server.

    python -m bench.modules.search 'shardis-server --port {port}' [--docs 1000000]
        [--peer 'redis-server --port {port} --loadmodule PATH/redisearch.so']

Times are CPU times of a server's whole process tree, which vary less than wall times. A stall
is the most CPU time that one of those processes used while a single GET waited; it is accurate to
a scheduler tick. Ratios are ours over the peer's: lower is better, except for recall.
"""

import argparse
import contextlib
import glob
import json
import shlex
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, islice
from typing import Any, Self

import numpy as np
import redis

HOST = "127.0.0.1"
VOCABULARY, BODY_WORDS, CATEGORIES = 200_000, 100, 50
DIMENSIONS, CLUSTERS = 384, 100
BATCH, WRITES = 100, 10_000
FIELDS = {
    "text": "body TEXT",
    "tag": "category TAG SORTABLE owner TAG SORTABLE",
    "numeric": "price NUMERIC SORTABLE",
}
PATIENT = ["DIALECT", 2, "TIMEOUT", 0]
GROUPS = ["writes", "queries", "restart", "vectors"]

Record = dict[str, Any]
Rows = Iterator[tuple[str, Record]]


class Corpus:
    """Generates documents and queries from a seed.

    No word is a stop word or is changed by stemming, so all search engines find the same matches.
    """

    def __init__(self, docs: int, seed: int) -> None:
        self.docs, self.seed = docs, seed
        syllables = [c + v for c in "bdfghjklmnprtvwz" for v in "aeiou"]
        numbers: Any = np.random.default_rng(seed).permutation(80**3)[:VOCABULARY]
        self.words = [
            syllables[n // 6400] + syllables[n // 80 % 80] + syllables[n % 80] + "k"
            for n in numbers
        ]
        self.shares: Any = np.cumsum(1 / np.arange(3, VOCABULARY + 3) ** 1.1)

    def documents(self, count: int, version: int = 0) -> Iterator[Record]:
        random = np.random.default_rng([self.seed, version])
        for _ in range(count):
            length = int(random.integers(BODY_WORDS // 2, BODY_WORDS * 3 // 2))
            ranks: Any = np.searchsorted(self.shares, random.random(length) * self.shares[-1])
            yield {
                "body": " ".join([self.words[rank] for rank in ranks.tolist()]),
                "category": f"c{random.integers(CATEGORIES)}",
                "owner": f"u{random.integers(self.docs // 10)}",
                "price": int(random.integers(self.docs)),
            }

    def vectors(self, count: int, version: int) -> Any:
        """Return `count` unit vectors that resemble embeddings. `version` seeds the draw.

        Real embeddings have few intrinsic dimensions, so these are drawn from clusters in 32
        dimensions and projected up to DIMENSIONS.
        """
        fixed, random = (
            np.random.default_rng(self.seed),
            np.random.default_rng([self.seed, version]),
        )
        centres, basis = fixed.normal(size=(CLUSTERS, 32)), fixed.normal(size=(32, DIMENSIONS))
        rows = (
            centres[random.integers(CLUSTERS, size=count)] + random.normal(size=(count, 32))
        ) @ basis
        return (rows / np.linalg.norm(rows, axis=1)[:, None]).astype("<f4")

    def queries(self, turn: int) -> dict[str, tuple[str, str, str]]:
        """Map each query's name to its FT command, query string and options.

        `turn`, from 0 to 4, selects a variant of the queries with different terms.
        """
        first, second, rare = self.words[turn], self.words[turn + 5], self.words[50_000 + turn]
        question = [self.words[turn + 5 * 3**power] for power in range(8)]
        prefix, low, ranked = self.words[500 + turn][:4], 100 * turn, "SCORER BM25STD"
        totals = "GROUPBY 1 @category REDUCE COUNT 0 AS n REDUCE AVG 1 @price AS mean"
        return {
            "tag, 10 matches": ("SEARCH", f"@owner:{{u{turn}}}", ""),
            "range, 10 matches": ("SEARCH", f"@price:[{low} {low + 9}]", ""),
            "rare word": ("SEARCH", rare, ranked),
            "common word and tag": ("SEARCH", f"{first} @owner:{{u{turn}}}", ranked),
            "common word": ("SEARCH", first, ranked),
            "two common words": ("SEARCH", f"{first} {second}", ranked),
            "any of 8 words": ("SEARCH", "|".join(question), ranked),
            "phrase": ("SEARCH", f'"{first} {second}"', ranked),
            "prefix": ("SEARCH", prefix + "*", ranked),
            "fuzzy": ("SEARCH", f"%{rare}%", ranked),
            "count only": ("SEARCH", first, "LIMIT 0 0"),
            "first page of all": ("SEARCH", "*", ""),
            "SORTBY number": ("SEARCH", first, "SORTBY price"),
            "SORTBY tag": ("SEARCH", first, "SORTBY owner"),
            "page 500": ("SEARCH", "*", "SORTBY price LIMIT 5000 10"),
            "GROUPBY": ("AGGREGATE", "*", totals),
            "top 10 by ADDSCORES": (
                "AGGREGATE",
                second,
                f"{ranked} ADDSCORES SORTBY 2 @__score DESC MAX 10",
            ),
            "top 10, then LOAD": ("AGGREGATE", "*", "SORTBY 2 @price ASC MAX 10 LOAD 1 @body"),
            "cursor's first page": ("AGGREGATE", "*", "LOAD 1 @body WITHCURSOR COUNT 100"),
        }


class Server:
    """A running server. Calling it runs one command."""

    def __init__(self, command: str, port: int, folder: str) -> None:
        with socket.create_server((HOST, port)) as probe:
            self.port = probe.getsockname()[1]
        words = [
            *shlex.split(command.format(port=self.port)),
            "--bind",
            HOST,
            "--dir",
            folder,
            "--save",
            "",
        ]
        self.process = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.link = self.connect()

    def __enter__(self) -> Self:
        while self.process.poll() is None:
            with contextlib.suppress(redis.ConnectionError):  # which includes LOADING
                self("DBSIZE")
                self.pids = list(process_tree(self.process.pid))
                return self
            time.sleep(0.1)
        sys.exit("The server did not start")

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        self.process.wait()

    def __call__(self, *words: Any) -> Any:
        self.link.send_command(*words)
        return self.link.read_response()

    def connect(self) -> Any:
        factory: Any = redis.Connection
        return factory(host=HOST, port=self.port, protocol=2, socket_timeout=None)

    def clocks(self) -> Any:
        """Return an array with the CPU seconds that each server process has used.

        `~pid << 3 | 2` is the ID of a process's CPU clock, as clock_getcpuclockid computes it.
        """
        return np.array([time.clock_gettime(~pid << 3 | 2) for pid in self.pids])

    def memory(self) -> Any:
        """Return [PSS, used_memory] of the server in bytes. The PSS excludes file-backed pages."""
        time.sleep(1.2)
        resident = 0
        for pid in self.pids:
            with open(f"/proc/{pid}/smaps_rollup") as lines:
                resident += sum(
                    int(line.split()[1])
                    for line in lines
                    if line.startswith(("Pss_Anon", "Pss_Shmem"))
                )
        return np.array(
            [resident * 1024, int(self("INFO", "memory").split(b"used_memory:")[1].split()[0])]
        )

    def create(self, index: str, schema: str) -> None:
        self("FT.CREATE", index, "PREFIX", 1, index + ":", "SCHEMA", *schema.split())

    def info(self, index: str) -> dict[bytes, Any]:
        reply = self("FT.INFO", index)
        return dict(zip(reply[::2], reply[1::2], strict=True))

    def settle(self, index: str) -> None:
        """Wait until background indexing is done, so that its cost is charged to the writes."""
        while int(self.info(index)[b"indexing"]):
            time.sleep(0.5)
        for _ in range(100):
            before = self.clocks().sum()
            time.sleep(0.2)
            if self.clocks().sum() - before < 0.01:
                break

    def write(self, index: str, documents: Iterable[Record]) -> None:
        commands = (
            ("HSET", f"{index}:{at}", *chain(*fields.items()))
            for at, fields in enumerate(documents)
        )
        while batch := list(islice(commands, BATCH)):
            self.link.send_packed_command([b"".join(self.link.pack_commands(batch))])
            for _ in batch:
                self.link.read_response()

    def query(self, kind: str, index: str, text: str, *options: Any) -> Any:
        """Run the command FT.<kind>. Return the number of matches for SEARCH, or else None."""
        reply = self("FT." + kind, index, text, *options, *PATIENT)
        if "WITHCURSOR" in options and reply[1]:
            self("FT.CURSOR", "DEL", index, reply[1])
        return reply[0] if kind == "SEARCH" else None

    @contextlib.contextmanager
    def watched(self, pause: float) -> Iterator[list[float]]:
        """Send a GET every `pause` seconds during the `with` block, to detect server stalls.

        Yield a list that gains one number per GET: the CPU time, in ms, that the busiest server
        process used while that GET waited.
        """
        stalls, done, link = [0.0], threading.Event(), self.connect()
        link.connect()

        def probe() -> None:
            while not done.wait(pause):
                link.send_command("GET", len(stalls))
                before = self.clocks()
                link.read_response()
                stalls.append((self.clocks() - before).max() * 1e3)

        thread = threading.Thread(target=probe)
        thread.start()
        try:
            yield stalls
        finally:
            done.set()
            thread.join()

    def indexing_cost(self, index: str, count: int, action: Callable[[], object]) -> Record:
        before = self.clocks().sum()
        with self.watched(0.02) as stalls:
            action()
            self.settle(index)
        return cell((self.clocks().sum() - before) / count * 1e6, "us/doc", stall=max(stalls))

    def query_cost(self, variants: list[Any]) -> Record:
        try:
            matches = self.query(*variants[0])
            with self.watched(0.001) as stalls:
                for words in variants[:2]:
                    self.query(*words)
            cost = repeated(lambda words: self.query(*words), variants, lambda: self.clocks().sum())
        except redis.ResponseError as error:
            return cell(None, "ms", note=str(error))
        return cell(cost, "ms", stall=max(stalls), matches=matches)


def process_tree(pid: int) -> Iterator[int]:
    yield pid
    for path in glob.glob(f"/proc/{pid}/task/*/children"):
        with contextlib.suppress(FileNotFoundError), open(path) as children:  # a thread may exit
            for child in children.read().split():
                yield from process_tree(int(child))


def cell(value: float | None, unit: str, **more: Any) -> Record:
    return {"value": value, "unit": unit, **more}


def repeated(
    run: Callable[[Any], object], variants: list[Any], clock: Callable[[], float]
) -> float:
    """Call `run(variant)` repeatedly for each variant, and return the mean time per call in ms.

    `clock` returns the time in seconds.
    """
    start, runs = clock(), 0
    while clock() - start < 0.3 and runs < 1000:
        for variant in variants:
            run(variant)
        runs += len(variants)
    return (clock() - start) / runs * 1e3


def write_rows(server: Server, corpus: Corpus) -> Rows:
    documents = list(corpus.documents(WRITES))
    for name, schema in {"no": "body TEXT", **FIELDS}.items():
        server.create(name, schema)
        prefix = "plain" if name == "no" else name
        yield (
            f"HSET, {name} index",
            server.indexing_cost(name, WRITES, partial(server.write, prefix, documents)),
        )
    updates: dict[str, list[Record]] = {
        "new text": list(corpus.documents(WRITES, 1)),
        "unindexed field": [{"n": 1}] * WRITES,
    }
    for name, changes in updates.items():
        yield (
            f"HSET, {name}",
            server.indexing_cost("text", WRITES, partial(server.write, "text", changes)),
        )


def build_rows(server: Server, corpus: Corpus) -> Rows:
    schema = " ".join(FIELDS.values())
    server.create("warm", schema)  # load the libraries first, so that they are not counted
    server.write("doc", corpus.documents(corpus.docs))
    before = server.memory()
    yield "build", server.indexing_cost("doc", corpus.docs, lambda: server.create("doc", schema))
    resident, used = (server.memory() - before) / corpus.docs
    reported = float(server.info("doc")[b"total_index_memory_sz_mb"]) * 2**20 / corpus.docs
    yield "index, resident", cell(resident, "B/doc")
    yield "index, used_memory", cell(used, "B/doc")
    yield "index, FT.INFO", cell(reported, "B/doc")


def query_rows(server: Server, corpus: Corpus) -> Rows:
    for name in corpus.queries(0):
        variants = [corpus.queries(turn)[name] for turn in range(5)]
        yield (
            name,
            server.query_cost(
                [(kind, "doc", text, *options.split()) for kind, text, options in variants]
            ),
        )


def restart_rows(server: Server, corpus: Corpus) -> Rows:
    """Wait until a restarted server finds all documents, and yield the CPU time that it used.

    One report row has the total for all processes, and another has the busiest process's time.
    """
    failures = 0
    while True:
        with contextlib.suppress(redis.ResponseError):
            if server("FT.SEARCH", "doc", "*", "LIMIT", 0, 0) == [corpus.docs]:
                break
        failures += 1
        time.sleep(0.5)
    note = f"{failures} queries failed after loading had ended" if failures else ""
    yield "restart to first answer", cell(server.clocks().sum(), "s", note=note)
    # This approximates the elapsed time on a machine with one core per process.
    yield "restart, busiest process", cell(server.clocks().max(), "s")


def vector_rows(server: Server, corpus: Corpus, count: int) -> Rows:
    def knn(condition: str, probe: Any) -> tuple[Any, ...]:
        text = f"{condition}=>[KNN 10 @v $q EF_RUNTIME 64 AS d]"
        return "vec", text, "PARAMS", 2, "q", probe.tobytes(), "SORTBY", "d", "NOCONTENT"

    server.create(
        "vec", f"part TAG v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
    )
    probes, before, rows = corpus.vectors(50, 1), server.memory(), corpus.vectors(count, 2)
    for phase, changed in ("new", count), ("churned", count * 9 // 10):
        rows[:changed] = corpus.vectors(changed, changed)
        documents = [
            {"part": f"p{at % 10}", "v": row.tobytes()} for at, row in enumerate(rows[:changed])
        ]
        yield (
            f"HNSW {phase}, HSET",
            server.indexing_cost("vec", changed, partial(server.write, "vec", documents)),
        )
        yield f"HNSW {phase}, resident", cell((server.memory() - before)[0] / count, "B/doc")
        for name, condition in ("KNN", "*"), ("KNN of a tenth", "@part:{p3}"):
            yield (
                f"HNSW {phase}, {name}",
                server.query_cost([("SEARCH", *knn(condition, one)) for one in probes]),
            )
        found = 0
        for probe in probes:
            nearest = {b"vec:%d" % at for at in (rows @ probe).argsort()[-10:]}
            found += len(nearest.intersection(server("FT.SEARCH", *knn("*", probe), *PATIENT)))
        yield f"HNSW {phase}, recall", cell(found * 10 / len(probes), "%")


def server_rows(command: str, corpus: Corpus, args: argparse.Namespace) -> Rows:
    with tempfile.TemporaryDirectory() as folder:
        if "writes" in args.only:
            with Server(command, args.port, folder) as server:
                yield from write_rows(server, corpus)
        if "vectors" in args.only:
            with Server(command, args.port, folder) as server:
                yield from vector_rows(server, corpus, args.vectors or corpus.docs // 5)
        if "queries" in args.only or "restart" in args.only:
            with Server(command, args.port, folder) as server:
                yield from build_rows(server, corpus)
                if "queries" in args.only:
                    yield from query_rows(server, corpus)
                if "restart" in args.only:
                    server("SAVE")
        if "restart" in args.only:
            with Server(command, args.port, folder) as server:
                yield from restart_rows(server, corpus)


def compared(name: str, ours: Record, peer: Record) -> Record:
    notes = [
        f"{who}: {one['note']}" for who, one in (("ours", ours), ("peer", peer)) if one.get("note")
    ]
    if len({ours.get("matches"), peer.get("matches")} - {None}) > 1:
        notes.append(f"{ours['matches']} matches against {peer['matches']}")
    return {
        "row": name,
        "unit": ours["unit"],
        "ours": ours["value"],
        "peer": peer.get("value"),
        "ratio": ours["value"] / peer["value"] if ours["value"] and peer.get("value") else None,
        "stall_ms": ours.get("stall"),
        "peer_stall_ms": peer.get("stall"),
        "note": "; ".join(notes),
    }


def show(name: str, unit: str, *columns: Any) -> None:
    *numbers, note = columns
    texts = [
        f"{one:,.{0 if one >= 100 else 2}f}" if isinstance(one, float) else one or "-"
        for one in numbers
    ]
    print(f"{name:30}{unit:7}", *(f"{text:>10}" for text in texts), "", note, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("server", help="our command, with {port}")
    parser.add_argument("--peer", help="the command of another server that has FT.*, with {port}")
    parser.add_argument("--docs", type=int, default=100_000)
    parser.add_argument("--vectors", type=int, help="default: a fifth of --docs")
    parser.add_argument("--only", nargs="+", choices=GROUPS, default=GROUPS)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--port", type=int, default=0, help="default: any free one")
    parser.add_argument("--json", action="store_true")
    args = parser.parse_args()
    corpus = Corpus(args.docs, args.seed)
    peer = dict(server_rows(args.peer, corpus, args)) if args.peer else {}
    rows = (
        compared(name, ours, peer.get(name, {}))
        for name, ours in server_rows(args.server, corpus, args)
    )
    if args.json:
        print(json.dumps({"docs": args.docs, "seed": args.seed, "rows": list(rows)}, indent=1))
        return
    show("", "", "ours", "peer", "ratio", "stall, ms", "peer's", "")
    for row in rows:
        show(*row.values())


if __name__ == "__main__":
    main()
