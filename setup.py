"""Build the Cython extensions. Every .pyx below a package folder is an extension of its own.

SHARDIS_BUILD selects the mode:
  release  -O2 except as scripts/optimization.py decides, no bounds checks (the default)
  debug    bounds checks, assertions and live-node counters
  asan     debug under AddressSanitizer and UBSan; run with LD_PRELOAD=libasan
  trace    debug with line tracing, for coverage
SHARDIS_CFLAGS adds compiler flags, which override the mode's.
SHARDIS_JOBS limits the parallel jobs (default: all CPUs). scripts/extensions.py has the cache.
SHARDIS_PROBES=1 builds the test-only extensions in tests/probes instead of the packages.

Only one top-level name is installed, `shardis`. All other packages go into a folder inside it
(shardis/entry.py).
"""

import importlib
import os
import runpy
import shlex
import sys
import tomllib
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.install_lib import install_lib

ROOT = Path(__file__).parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PACKAGES = PROJECT["tool"]["setuptools"]["packages"]["find"]["include"]
PROBES = os.environ.get("SHARDIS_PROBES") == "1"
MODE = os.environ.get("SHARDIS_BUILD", "release")
FLAGS = {
    "release": [
        "-O2",
        "-ftree-vectorize",  # for bitmaps and HyperLogLog registers
        "-g0",
        "-w",  # the other modes warn
        "-Wno-all",  # -w only hides the results of the analyses that Python's own -Wall asks for
    ],
    "debug": ["-O1", "-g", "-UNDEBUG", "-DSHARDIS_DEBUG=1"],
    "asan": [
        "-O0",  # compiles in half the time of -O1; tests, which are mostly Python, take as long
        "-g1",  # names and lines for the reports; with variables it takes twice as long to compile
        "-UNDEBUG",
        "-DSHARDIS_DEBUG=1",
        "-fno-omit-frame-pointer",
        "-fsanitize=address,undefined",
    ],
    "trace": ["-O0", "-g", "-DSHARDIS_DEBUG=1", "-DCYTHON_TRACE=1"],
}[MODE]
USER_FLAGS = shlex.split(os.environ.get("SHARDIS_CFLAGS", ""))
# Sanitized tests spend much of their time walking and digesting the keyspace.
DIGESTING = ("shards.inspect.digest_parts", "shards.inspect.contract", "shards.keyspace.store")
MODULE_FLAGS = {
    "release": {"shards.kernels.hll": ["-O3"]},  # without unrolling, PFCOUNT takes twice as long
    "asan": {name: ["-O1"] for name in DIGESTING},
}.get(MODE, {})
LINK = ["-fsanitize=address,undefined"] if MODE == "asan" else []
CHECKED = MODE != "release"
JOBS = int(os.environ.get("SHARDIS_JOBS", "0")) or len(os.sched_getaffinity(0))
# The commands that compile. Others, such as sdist, need neither Cython nor a compiler.
COMPILING = {"build", "build_ext", "install", "develop", "editable_wheel", "bdist_wheel"}
PRIVATE = runpy.run_path(str(ROOT / "shardis" / "entry.py"))["FOLDER"]
sys.path.insert(0, str(ROOT))  # build frontends leave it out
EXTENSIONS = importlib.import_module("scripts.extensions")
DIRECTIVES = {
    "language_level": 3,
    "boundscheck": CHECKED,
    "wraparound": False,
    "cdivision": True,
    "initializedcheck": CHECKED,
    "linetrace": MODE == "trace",
    "embedsignature": True,
    "auto_pickle": False,
    "emit_code_comments": CHECKED,
}


class InstallUnderOneName(install_lib):
    """Installs the packages in a private folder of `shardis`, to avoid name collisions."""

    def install(self) -> list[str]:
        own, private = Path(self.install_dir, "shardis"), Path(self.install_dir, "shardis", PRIVATE)
        return [
            file
            for package in sorted(Path(self.build_dir).iterdir())
            for file in self.copy_tree(
                str(package), str(own if package.name == "shardis" else private / package.name)
            )
        ]


class Build(EXTENSIONS.CachedBuild):
    """Compiles the extensions in the selected mode."""

    jobs = JOBS
    directives = DIRECTIVES


def kernels() -> list[Extension]:
    """One extension for each .pyx, named by its path, and Cython's shared utility module."""
    sources = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts): [str(path.relative_to(ROOT))]
        for package in (["tests/probes"] if PROBES else PACKAGES)
        for path in sorted((ROOT / package.removesuffix("*")).rglob("*.pyx"))
    }
    return [
        Extension(
            name,
            files,
            extra_compile_args=[
                *FLAGS,
                *MODULE_FLAGS.get(name, ()),
                *USER_FLAGS,
                "-DCYTHON_COMPRESS_STRINGS=0",  # or each extension compiles a decompressor
                "-fno-strict-aliasing",
                # A fused multiply-add rounds once, so an ARM replica would store other values.
                "-ffp-contract=off",
                "-Wno-unreachable-code",
                "-Wno-misleading-indentation",  # slow, because GCC rereads the source for it
            ],
            extra_link_args=LINK,
            libraries=["dl"],
        )
        for name, files in {EXTENSIONS.SHARED_UTILITY: [], **sources}.items()
    ]


def check_prerequisites() -> None:
    """Exit with installation advice if the build cannot work, rather than fail minutes later."""
    machine = runpy.run_path(str(ROOT / "scripts" / "check_machine.py"))
    is_compiling = COMPILING.intersection(sys.argv) and "--skip-build" not in sys.argv
    # Older versions of pip would blame a dependency before they reported requires-python.
    is_too_old = sys.version_info < machine["SUPPORTED"]
    if (is_compiling or is_too_old) and (missing := list(machine["missing"](""))):
        sys.exit("\n".join(["shardis has to be compiled, which is not possible here:", *missing]))


if __name__ == "__main__":
    check_prerequisites()
    setup(
        license="BSD-3-Clause",
        cmdclass={"install_lib": InstallUnderOneName, "build_ext": Build},
        ext_modules=kernels(),
    )
