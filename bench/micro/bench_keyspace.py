"""Measures the time of a lookup, an insert, an overwrite and a delete, and the memory per key.

    python -m bench.micro.bench_keyspace [keys ...]        (default: 100000 2000000)

It calls the keyspace directly, from the Cython loops in keyspace_loops.pyx.

It also checks that resizing a hash table causes no latency spike. To do so, it inserts and deletes
a million keys in one slot, and prints the CPU time of the slowest operations.
"""

from __future__ import annotations

import importlib.util
import sys
import tempfile
import time
from pathlib import Path
from types import ModuleType

from Cython.Build import cythonize
from setuptools import Distribution, Extension

from shards.keyspace.keyspace import Keyspace
from shards.memory.heap import tune_allocator

ROOT = Path(__file__).parents[2]
LOOKUPS = 1_000_000
ROUNDS = 3


def build_loops(folder: str, name: str = "keyspace_loops") -> ModuleType:
    """Compile this directory's `name`.pyx into `folder`, and import it.

    The server's extension modules must already be built.
    """
    source = str(Path(__file__).with_name(f"{name}.pyx"))
    extensions = cythonize(
        [Extension(name, [source], extra_compile_args=["-O3", "-fno-strict-aliasing"])],
        include_path=[str(ROOT)],
        build_dir=folder,
        quiet=True,
        compiler_directives={
            "language_level": 3,
            "boundscheck": False,
            "wraparound": False,
            "cdivision": True,
        },
    )
    command = Distribution({"ext_modules": extensions}).get_command_obj("build_ext")
    command.build_lib = command.build_temp = folder
    command.ensure_finalized()
    command.run()
    path = command.get_ext_fullpath(name)
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def rss_bytes() -> int:
    """Return this process's RSS."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * 4096


def report(name: str, value: float, unit: str) -> None:
    print(f"  {name:<40}{value:>10.1f} {unit}", flush=True)


def measure(loops: ModuleType, count: int) -> None:
    """Print the time per operation and the memory per key, for a keyspace of `count` keys.

    `loops` is the compiled keyspace_loops.pyx, which has the timing loops.
    """
    print(f"{count} keys of 16 bytes, values of 10 bytes")
    keyspace = Keyspace()
    ordered = loops.Keys(keyspace, count)
    before = rss_bytes()
    report("insert", ordered.set(10, False), "ns")
    report("RSS per key", (rss_bytes() - before) / count, "bytes")
    report("used_memory per key", keyspace.used_memory / count, "bytes")
    some = loops.Keys(keyspace, LOOKUPS, count)
    for ahead in (False, True):
        name = ", prefetch of 16" if ahead else ""
        report("find" + name, min(some.find(ahead) for _ in range(ROUNDS)), "ns")
        report("overwrite" + name, min(some.set(10, ahead) for _ in range(ROUNDS)), "ns")
    report(
        "hash, slot and find, prefetch of 16",
        min(some.hash_and_find() for _ in range(ROUNDS)),
        "ns",
    )
    hot = loops.Keys(keyspace, LOOKUPS, min(count, 1000))
    report("find, hot (1000 keys)", min(hot.find(False) for _ in range(ROUNDS)), "ns")
    report("overwrite, hot (1000 keys)", min(hot.set(10, False) for _ in range(ROUNDS)), "ns")
    report("delete, prefetch of 16", ordered.delete(True), "ns")
    assert keyspace.size(0) == 0


def measure_one_slot(loops: ModuleType, count: int) -> None:
    """Report the slowest operations while one slot grows to `count` keys and is emptied again."""
    print(f"{count} keys in one slot: the three longest operations, CPU time")
    keyspace = Keyspace()
    keys = loops.Keys(keyspace, count, 0, True)
    for name, delete in (("insert", False), ("delete", True)):
        worst = keys.longest_us(10, delete, time.CLOCK_THREAD_CPUTIME_ID)
        report(name, worst[0], "us   (" + ", ".join(f"{us:.1f}" for us in worst[1:]) + ")")


def main() -> None:
    tune_allocator()
    counts = [int(arg) for arg in sys.argv[1:]] or [100_000, 2_000_000]
    with tempfile.TemporaryDirectory() as folder:
        loops = build_loops(folder)
        for count in counts:
            measure(loops, count)
        measure_one_slot(loops, 1_000_000)


if __name__ == "__main__":
    main()
