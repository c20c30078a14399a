"""List the knobs: size thresholds that tests can shrink to reach both code paths.

    python -m scripts.knobs [REPORT_FOLDER]

To check the tests' coverage, run them with SHARDIS_KNOBS=report=FOLDER, and pass that folder here.
The list then shows which sides of each threshold they reached. The exit code is 1 if they missed
one. See protocol/knobs.py.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import NamedTuple

from protocol.knobs import SIDES

ROOT = Path(__file__).resolve().parents[1]
DECLARATION = re.compile(
    r'^\w[^\n]* = knob\(\s*"([\w-]+)",\s*([^,]+),\s*(?:lowest=)?([^,)\n]+)', re.MULTILINE
)


class Declaration(NamedTuple):
    name: str
    default: str
    lowest: str
    path: Path


def declarations() -> list[Declaration]:
    packages = [path.parent for path in ROOT.glob("*/__init__.py") if path.parent.name != "tests"]
    return sorted(
        Declaration(name, default, lowest, path.relative_to(ROOT))
        for package in packages
        for path in (*package.rglob("*.py"), *package.rglob("*.pyx"))
        for name, default, lowest in DECLARATION.findall(path.read_text())
    )


def main(arguments: list[str]) -> int:
    knobs, covered = declarations(), 0
    row = "{:28} {:18} {:10} {:12} {}".format
    print(row("knob", "default", "lowest", "taken" * bool(arguments), "file"))
    for name, default, lowest, path in knobs:
        taken = [s for s in SIDES if any(Path(at, f"{name}.{s}").exists() for at in arguments)]
        covered += len(taken) == len(SIDES)
        print(row(name, default, lowest, " ".join(taken), path))
    if not arguments:
        return 0
    print(f"Both sides were taken for {covered} of {len(knobs)} knobs.")
    return int(covered < len(knobs))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
