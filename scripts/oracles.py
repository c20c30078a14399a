"""Find or install the programs that tests need, such as the Redis servers to compare against.

    python -m scripts.oracles [redis72] [redis8] [valkey9] [python314] [helm] ...

Each is installed from conda-forge into build/oracles/NAME, or into $SHARDIS_ORACLES/NAME if that
variable is set. This needs micromamba, mamba or conda on PATH. Without them, a server of the right
version on PATH is used.

A missing program is not an error: the tests that need it are skipped.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

INSTALLERS: Final = ("micromamba", "mamba", "conda")
INSTALL_SECONDS_MAX: Final = 600


@dataclass(frozen=True, slots=True)
class Release:
    """A release series of a server or of Python, such as Redis 7.2."""

    program: str  # also the name of its conda-forge package
    series: str
    accepted: tuple[str, ...]  # version prefixes that may substitute for the series


RELEASES: Final = {
    "redis72": Release("redis-server", "7.2", ("7.2.", "7.0.")),
    "redis8": Release("redis-server", "8.8", ("8.",)),
    "valkey9": Release("valkey-server", "9.1", ("9.",)),
    "python314": Release("python", "3.14", ("3.14.",)),
}


@dataclass(frozen=True, slots=True)
class Tool:
    """A helper program that tests run, such as helm or etcd.

    Only the copy that this script installs is used, never one on PATH, so its version is known.
    """

    program: str
    series: str
    package: str


TOOLS: Final = {
    "helm": Tool("helm", "4.2", "kubernetes-helm"),
    "kubernetes": Tool("kube-apiserver", "1.34", "kubernetes-server"),
    "seaweedfs": Tool("weed", "4.18", "seaweedfs"),
    "etcd": Tool("etcd", "3.4", "etcd"),
    "compose": Tool("docker-compose", "5", "docker-compose"),
}


def find(name: str = "redis72") -> Path | None:
    """Return the path of the program `name`, or None if it is not installed.

    `name` is a key of RELEASES or TOOLS. The copy that this script installed is preferred. For a
    program in RELEASES, a matching version on PATH is accepted too.
    """
    if name in TOOLS:
        path = _prefix(name) / "bin" / TOOLS[name].program
        return path if path.exists() else None
    release = RELEASES[name]
    for folder in (str(_prefix(name) / "bin"), *os.get_exec_path()):
        server = Path(folder, release.program).absolute()
        if version(server).startswith(release.accepted):
            return server
    return None


def tool(program: str) -> Path | None:
    """Return the path of a Redis tool such as redis-cli, or None if it is not installed.

    The copy that this script installed with Redis 7.2 is preferred to one on PATH.
    """
    found = shutil.which(program, path=_prefix("redis72") / "bin") or shutil.which(program)
    return Path(found) if found else None


def version(server: Path) -> str:
    """Return a program's version, such as "7.2.11", or "" if it is missing or does not run."""
    try:
        shown = subprocess.run([server, "--version"], capture_output=True, text=True, check=False)
    except OSError:
        return ""
    # Some distributions install Valkey under the name redis-server.
    if shown.stdout.startswith("Valkey") and server.name == "redis-server":
        return ""
    match = re.search(r"(?: v=|^Python )(\S+)", shown.stdout)
    return match[1] if match else ""


def advice(name: str = "redis72") -> str:
    """Return a message that tells the user how to install the missing program `name`."""
    if name in TOOLS:
        return f"{name} not found. Install micromamba and run `make oracles ORACLES={name}`."
    release = RELEASES[name]
    return (
        f"{release.program} {release.series} not found. Install it, or install micromamba, mamba"
        f" or conda and run `make oracles ORACLES={name}`."
    )


def install(name: str) -> None:
    """Install the program `name` from conda-forge, unless this script has already installed it.

    Do nothing if no installer is on PATH. A failure is printed, not raised.
    """
    prefix = _prefix(name)
    if name in TOOLS:
        package, is_installed = f"{TOOLS[name].package}={TOOLS[name].series}", bool(find(name))
    else:
        release = RELEASES[name]
        package = f"{release.program}={release.series}"
        is_installed = bool(version(prefix / "bin" / release.program))
    installer = next(filter(None, map(shutil.which, INSTALLERS)), None)
    if installer is None or is_installed:
        return
    print(f"Installing {package} from conda-forge into {prefix}", flush=True)
    command = [installer, "create", "--yes", "--quiet", "--prefix", str(prefix)]
    command += ["--override-channels", "--channel", "conda-forge", package]
    try:
        subprocess.run(command, stdin=subprocess.DEVNULL, timeout=INSTALL_SECONDS_MAX, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        print(f"Could not install {package}: {error}", file=sys.stderr)


def _prefix(name: str) -> Path:
    folder = os.environ.get("SHARDIS_ORACLES") or Path(__file__).parents[1] / "build" / "oracles"
    return Path(folder, name).absolute()


def main() -> None:
    parser = argparse.ArgumentParser(description="Install the servers to compare against.")
    parser.add_argument("names", nargs="+", choices=[*RELEASES, *TOOLS])
    for name in parser.parse_args().names:
        install(name)
        server = find(name)
        if server is None:
            print(advice(name))
        else:
            print(f"Using {server} ({TOOLS[name].series if name in TOOLS else version(server)})")


if __name__ == "__main__":
    main()
