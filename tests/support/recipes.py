"""Reads the recipes of CONTRIBUTING.md, and carries them out in a copy of the tree.

A recipe is a section with three kinds of step:

- A code block that starts with `# FILE` is appended to that file, which may be new.
- A block that starts with `# FILE, in LIST`, or a table row with a file, a list and an entry, adds
  to the end of the literal that is assigned to LIST.
- A `sh` block has `make` commands.
"""

from __future__ import annotations

import ast
import os
import re
import shlex
import shutil
import subprocess
import sys
import textwrap
from dataclasses import dataclass
from pathlib import Path

from tests.meta.sources import PACKAGES, ROOT, tracked

BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
PLACE = re.compile(r"# (\S+?)(?:, in (\w+))?")
ROW = re.compile(r"^\|[^|]+\| `([^`]+)` \| `(\w+)`[^|]*\| `([^`]+)` \|$", re.MULTILINE)
# `make build` would compile every extension if the cache lacked them, which takes minutes.
BUILD_ONLY = """
import sys, setup
setup.setup(
    license="BSD-3-Clause",
    script_args=["-q", "build_ext", "--inplace"],
    cmdclass={"build_ext": setup.Build},
    ext_modules=[one for one in setup.kernels() if set(one.sources) & set(sys.argv)],
)
"""


@dataclass(frozen=True)
class Edit:
    file: str
    variable: str | None  # None appends to the file
    text: str


@dataclass(frozen=True)
class Recipe:
    edits: list[Edit]
    commands: list[list[str]]


def read_recipe(heading: str) -> Recipe:
    page = (ROOT / "CONTRIBUTING.md").read_text()
    section = page.split(f"\n## {heading}\n")[1].partition("\n## ")[0]
    edits, commands = [Edit(*row) for row in ROW.findall(section)], []
    for language, block in BLOCK.findall(section):
        if language == "sh":
            commands += map(shlex.split, block.splitlines())
        else:
            first, _, text = block.partition("\n")
            place = PLACE.fullmatch(first)
            assert place, f"this block does not name its file: {first}"
            edits.append(Edit(place[1], place[2], text))
    return Recipe(edits, commands)


def with_entry(source: str, variable: str, entry: str) -> str:
    """Insert `entry` above the line that closes the literal assigned to `variable`."""
    (value,) = (
        node.value
        for node in ast.parse(source).body
        if isinstance(node, ast.Assign | ast.AnnAssign)
        if ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target) == variable
    )
    literal = value.args[0] if isinstance(value, ast.Call) else value  # as in frozenset({...})
    lines = source.splitlines(keepends=True)
    closing = lines[literal.end_lineno - 1]
    is_text = closing.strip() == '"""'
    assert is_text or closing.strip() in ")]}", f"{variable} does not close on a line of its own"
    if not is_text:
        entry = textwrap.indent(
            f"{entry.rstrip()},", " " * (len(closing) - len(closing.lstrip()) + 4)
        )
    lines.insert(literal.end_lineno - 1, entry + "\n")
    return "".join(lines)


class Scratch:
    """A copy of the source tree and its compiled extensions."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.kernels: list[str] = []
        folders = (ROOT / name for name in (*PACKAGES, "tests/probes"))
        compiled = (path.relative_to(ROOT) for one in folders for path in one.rglob("*.so"))
        for path in (*tracked(), *compiled):
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / path, root / path)
        self.run("git", "init", "--quiet")  # so that `tracked` leaves out the build products

    def apply(self, edit: Edit) -> None:
        path = self.root / edit.file
        if edit.variable:
            path.write_text(with_entry(path.read_text(), edit.variable, edit.text))
        elif path.exists():
            path.write_text(f"{path.read_text()}\n\n{edit.text}")
        else:
            path.parent.mkdir(exist_ok=True)
            path.write_text(edit.text)
        if path.suffix == ".pyx":
            self.kernels.append(edit.file)

    def make(self, command: list[str]) -> None:
        """Do what a `make` command does, but with this interpreter instead of a new venv."""
        program, *words = command
        assert program == "make", command
        variables = dict(word.split("=", 1) for word in words if "=" in word)
        for target in (word for word in words if "=" not in word):
            if target == "test":
                self.pytest(*variables["TESTS"].split(), *shlex.split(variables.get("ARGS", "")))
            elif target == "build":
                self.run(sys.executable, "-c", BUILD_ONLY, *self.kernels)
            else:
                assert target == "reference", command
                self.run(sys.executable, "-m", "scripts.reference")

    def pytest(self, *arguments: str) -> None:
        options = "-q", "-p", "no:benchmark", "-m", "", f"--basetemp={self.root}-tmp"
        self.run(sys.executable, "-m", "pytest", *options, *arguments)

    def run(self, *command: str) -> None:
        # Leave out this pytest's state, and let later commands reuse the bytecode of earlier ones.
        dropped = "PYTEST_", "PYTHONDONTWRITEBYTECODE"
        inherited = {key: text for key, text in os.environ.items() if not key.startswith(dropped)}
        done = subprocess.run(
            command,
            cwd=self.root,
            env=inherited | {"PYTHONPATH": str(self.root)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{shlex.join(command)}\n{done.stdout}"
