"""Tests that no package imports from a higher layer, and that imports form no cycles.

ROOMS lists the layers. Cycles are forbidden both between modules and between folders. Every import
counts, including Cython's cimports, imports inside functions, and those only for type annotations.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from pathlib import Path

import pytest

from tests.meta.sources import PACKAGES, PROJECT, ROOT, modules, tracked

pytestmark = pytest.mark.extended

# The layers, lowest first. Packages in the same layer may import each other.
ROOMS = (
    ("protocol", "actors"),
    ("shards.memory", "shards.series_tables"),
    ("shards.types",),
    ("sessions",),
    ("shards.keyspace",),
    ("shards.arguments", "shards.kernels"),
    ("shards.lane",),
    ("shards.views",),
    ("persistence",),
    ("shards.inspect",),
    ("shards.commands",),
    ("shards.modules",),
    ("lua",),
    ("shards.execution",),
    ("shards.type_hooks",),
    ("shards.migration", "shards.durability", "shards.port", "shards.fanout", "replication.stream"),
    ("shards.replica",),
    ("shards.process",),
    ("cluster",),
    ("replication",),
    ("router",),
    ("shardctl", "dashboard", "sentinel"),
    ("shardis",),
)
LAYERS = {room: layer for layer, rooms in enumerate(ROOMS) for room in rooms}
LAYERS["shards"] = LAYERS["shards.process"]  # the package itself, whose __init__ imports nothing
# For each importer: the packages that it must not import although the layers allow it, and why.
FORBIDDEN = {
    "protocol": (("actors",), "protocol does no I/O and knows no processes"),
    "router": (
        ("shards.keyspace", "shards.types"),
        "the router reads the command table, never the keyspace or types",
    ),
    "router.worker": (("router.control",), "the two processes share messages only"),
    "router.replicator": (("router.control",), "the two processes share messages only"),
    "router.control": (("router.worker", "router.replicator"), "the processes share messages only"),
}
CYTHON_IMPORT = re.compile(
    r"^[ \t]*(?:from[ \t]+(?P<source>[.\w]+)[ \t]+c?import[ \t]+(?P<names>\([^)]*\)|[^\n]*)"
    r"|c?import[ \t]+(?P<direct>[^\n]*))",
    re.MULTILINE,
)
STRINGS = re.compile(r'"""[\s\S]*?"""' + r"|'''[\s\S]*?'''")


def dotted(module: str) -> tuple[str, ...]:
    return tuple(module.split("."))


def layer_of(module: str) -> str | None:
    """Return the most specific layer that a dotted name belongs to, or None if it is external."""
    parts = dotted(module)
    for length in range(len(parts), 0, -1):
        name = ".".join(parts[:length])
        if name in LAYERS:
            return name
    return None


def resolve(importer: str, source: str, is_package: bool) -> str:
    """Return the absolute name of `source`, the possibly relative module of a `from` import."""
    dots = len(source) - len(source.lstrip("."))
    if dots == 0:
        return source
    parts = dotted(importer)
    base = parts[: len(parts) - dots + is_package]
    return ".".join((*base, *filter(None, [source[dots:]])))


def python_imports(text: str, importer: str, is_package: bool) -> Iterator[str]:
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Import):
            yield from (name.name for name in node.names)
        elif isinstance(node, ast.ImportFrom):
            source = resolve(importer, "." * node.level + (node.module or ""), is_package)
            yield from (f"{source}.{name.name}" for name in node.names)


def cython_imports(text: str, importer: str, is_package: bool) -> Iterator[str]:
    for match in CYTHON_IMPORT.finditer(STRINGS.sub("", text)):
        if match["source"]:
            source = resolve(importer, match["source"], is_package)
            yield from (
                f"{source}.{name}" for name in re.findall(r"(?:^|,)[\s(]*(\w+|\*)", match["names"])
            )
        else:
            for name in match["direct"].split(","):
                yield name.split("#")[0].split(" as ")[0].strip()


def module_of(path: Path) -> str:
    """Return a source file's module name. A .pyx file, its .pxd and its .pyi are one module."""
    return ".".join(path.with_suffix("").parts).removesuffix(".__init__")


@cache
def imports(path: Path, text: str) -> list[str]:
    read = python_imports if path.suffix in (".py", ".pyi") else cython_imports
    return sorted(set(read(text, module_of(path), path.stem == "__init__")))


def is_within(module: str, package: str) -> bool:
    return f"{module}.".startswith(f"{package}.")


def violations(path: Path, text: str) -> list[str]:
    """Return a message for each import in `text` that breaks a rule. `path` is relative to ROOT."""
    importer = module_of(path)
    own = layer_of(importer)
    assert own is not None, f"{path} belongs to no layer"
    found = []
    for target in imports(path, text):
        layer = layer_of(target)
        if layer is not None and LAYERS[layer] > LAYERS[own]:
            found.append(f"{path} imports {target}: {layer} stands above {own}")
        for package, (refused, reason) in FORBIDDEN.items():
            if is_within(importer, package) and any(is_within(target, name) for name in refused):
                found.append(f"{path} imports {target}: {reason}")
    return found


def dependencies(sources: Mapping[Path, str]) -> Iterator[tuple[Path, Path]]:
    """Yield (importer, imported) for every import between these files."""
    by_name = {module_of(path): path for path in sources}
    for path, text in sources.items():
        for target in imports(path, text):
            imported = by_name.get(target) or by_name.get(target.rpartition(".")[0])
            if imported is not None:
                yield path, imported


def find_cycle(edges: Iterable[tuple[Path, Path]], node_of: Callable[[Path], str]) -> list[str]:
    """Return the imports that form one cycle, or an empty list if there is none.

    `node_of` maps a file to its node in the graph, such as its module or its folder.
    """
    graph: dict[str, dict[str, str]] = {}
    for importer, imported in edges:
        source, target = node_of(importer), node_of(imported)
        if source != target:
            graph.setdefault(source, {})[target] = f"{importer} imports {module_of(imported)}"
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return [graph[source][target] for source, target in pairwise(reversed(error.args[1]))]
    return []


def folder_of(path: Path) -> str:
    return str(path.parent)


@pytest.fixture(scope="module")
def sources() -> dict[Path, str]:
    files = modules(".py", ".pyi", ".pyx", ".pxd")
    assert len(files) > 10, "the packages were not found"
    return {path: (ROOT / path).read_text() for path in files}


def test_every_package_has_a_layer_is_packed_and_is_checked() -> None:
    assert {name.partition(".")[0] for name in LAYERS} == set(PACKAGES)
    assert {
        path.parts[0] for path in tracked() if len(path.parts) == 2 and path.name == "__init__.py"
    } == {*PACKAGES, "bench", "tests"}
    assert set(PROJECT["tool"]["mypy"]["packages"]) == {*PACKAGES, "bench", "scripts"}


def test_imports_point_down_only(sources: dict[Path, str]) -> None:
    found = [line for path, text in sources.items() for line in violations(path, text)]
    assert not found, "\n".join(found)


@pytest.mark.parametrize("node_of", [module_of, folder_of])
def test_imports_form_no_cycle(sources: dict[Path, str], node_of: Callable[[Path], str]) -> None:
    cycle = find_cycle(dependencies(sources), node_of)
    assert not cycle, "\n".join(cycle)


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("a/three.py", "import a.one\n"),
        ("a/three.py", "if TYPE_CHECKING:\n    from a.one import One\n"),
        ("a/three.pyi", "from . import one\n"),
        ("a/three.pxd", "from a cimport (\n    other,\n    one,\n)\n"),
    ],
)
def test_a_planted_module_cycle_is_found(path: str, text: str) -> None:
    planted = {Path("a/one.py"): "import a.two", Path("a/two.py"): "import a.three"}
    assert not find_cycle(dependencies({**planted, Path(path): ""}), module_of)
    assert len(find_cycle(dependencies({**planted, Path(path): text}), module_of)) == 3


@pytest.mark.parametrize("folder", ["b", "a/b"])
def test_a_planted_folder_cycle_is_found_without_a_module_cycle(folder: str) -> None:
    middle = Path(folder, "middle.py")
    planted = {
        Path("a/top.py"): f"import {module_of(middle)}",
        middle: "if TYPE_CHECKING:\n    from a.bottom import Bottom",
        Path("a/bottom.py"): "",
    }
    assert not find_cycle(dependencies(planted), module_of)
    assert len(find_cycle(dependencies(planted), folder_of)) == 2


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("protocol/planted.py", "from shards.keyspace import Keyspace\n"),
        ("protocol/planted.py", "def late():\n    import router.main as m\n"),
        ("protocol/planted.pyx", "from shards.keyspace cimport Store\n"),
        ("protocol/planted.pxd", "cimport actors.ipc.page\n"),
        ("sessions/planted.py", "from shards import commands\n"),
        ("sessions/planted.pyx", "    from shards.commands import string\n"),
        ("shards/types/planted.py", "from .. import keyspace\n"),
        ("shards/types/planted.pyx", "from ..keyspace cimport (\n    Store,\n)\n"),
        ("shards/planted.pyi", "from router.config import Config\n"),
        ("router/planted.py", "from shards.keyspace import Keyspace\n"),
        ("router/planted.py", "from shards import types\n"),
        ("replication/replica/planted.py", "from router.worker.host import Host\n"),
        ("router/control/planted.py", "from router.replicator import replicator\n"),
        ("router/worker/planted.py", "from shards import types\n"),
        ("router/worker/dispatch/planted.pyx", "from router.control.admin import Admin\n"),
        ("router/control/planted.py", "if TYPE_CHECKING:\n    from ..worker import host\n"),
    ],
)
def test_a_planted_violation_is_found(path: str, text: str) -> None:
    assert violations(Path(path), text)


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("shards/types/fine.pxd", "from shards.memory cimport Pool\n"),
        ("router/fine.py", "from shards import commands\nimport sessions.session, struct\n"),
        ("shards/fine.pyx", '"""\nfrom router.main import main\n"""\ncimport cython\n'),
        ("shards/types/fine.py", "from . import listpack\nfrom protocol.errors import SYNTAX\n"),
        ("shards/fine.pyx", "from protocol.resp cimport Span, shards\nimport os as router\n"),
    ],
)
def test_what_points_down_is_not_reported(path: str, text: str) -> None:
    assert not violations(Path(path), text)
