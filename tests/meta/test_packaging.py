"""Tests that the wheel installs only the package `shardis`, and works outside this tree.

Most tests build a wheel from the extensions that are already compiled, which takes only seconds.
Two slow tests also install the dependencies afresh:

- One builds a wheel from the sdist, and runs it with the newest dependencies.
- The other runs this tree's wheel with the oldest supported dependencies.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import venv
import zipfile
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from scripts import oracles, try_installed
from scripts.extensions import SHARED_UTILITY
from tests.meta.sources import PROJECT, ROOT, TOOL_PINS, modules, pins, tracked
from tests.support.installing import install_packages

pytestmark = pytest.mark.extended

BUILD_SECONDS_MAX = 1800
EXTENSIONS = [*modules(".pyx"), Path(*SHARED_UTILITY.split("."))]
TRY = ROOT / "scripts" / "try_installed.py"
LIBRARY_TESTS = (
    "tests/integration/test_smoke.py",
    "tests/unit/shardctl/assess/test_assess.py::test_an_unfinished_argument_is_malformed",
    "tests/unit/shards/test_search_limits.py",
    *(f"tests/property/test_{name}.py" for name in ("json_fuzz", "search_queries", "vectors")),
)
APPLICATION_TEST = """
import socket

import pytest

@pytest.fixture(scope="session")
def shardis_directives():
    return {"shards": 2}

def call(server, line):
    with socket.create_connection((server.host, server.port), 30) as connection:
        connection.sendall(line)
        return connection.recv(100)

def test_writes(shardis_server):
    assert call(shardis_server, b"SET key 1\\r\\n") == b"+OK\\r\\n"

def test_begins_without_data(shardis_server):
    assert call(shardis_server, b"DBSIZE\\r\\n") == b":0\\r\\n"

def test_begins_with_a_server_that_runs(shardis_server):
    shardis_server.stop()

def test_another_has_stopped_it(shardis_server):
    assert call(shardis_server, b"PING\\r\\n") == b"+PONG\\r\\n"
"""


def run(*command: str | Path, cwd: Path, **environment: str) -> str:
    kept = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
    done = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        env={**kept, **environment},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=BUILD_SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-4000:]
    return done.stdout


class Environment:
    """A virtual environment that can import the current one's packages, but not this tree."""

    def __init__(self, home: Path, *, bare: Path | None = None) -> None:
        """Create a virtual environment in `home`.

        By default it can import the current interpreter's packages. If `bare` is the path of an
        interpreter, the environment is created by that one instead, and has only pip.
        """
        self.home = home
        if bare:
            run(bare, "-m", "venv", home, cwd=home.parent)
        else:
            venv.create(home, symlinks=True)
        self.python = home / "bin" / "python"
        (self.packages,) = home.glob("lib/python*/site-packages")
        if not bare:
            (self.packages / "others.pth").write_text(sysconfig.get_path("purelib") + "\n")

    def names(self) -> set[str]:
        return {path.name for path in self.packages.iterdir()}


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A wheel with the extension modules that are already built in this tree."""
    place = tmp_path_factory.mktemp("wheel")
    for source in EXTENSIONS:
        for built in (ROOT / source).parent.glob(f"{source.stem}.*.so"):
            target = place / "lib" / built.relative_to(ROOT)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(built, target)
    settings = place / "settings"
    settings.write_text(f"[build]\nbuild_lib={place / 'lib'}\n[egg_info]\negg_base={place}\n")
    run(
        *(sys.executable, "setup.py", "-q", "build_py", "bdist_wheel", "--skip-build"),
        *("--compression=stored", "--bdist-dir", place / "files", "--dist-dir", place / "dist"),
        cwd=ROOT,
        DIST_EXTRA_CONFIG=str(settings),
    )
    (archive,) = (place / "dist").iterdir()
    return archive


@pytest.fixture(scope="module")
def environment(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """A new Python environment with the wheel installed.

    It also asserts that `shardis` is the only top-level package that the wheel installs.
    """
    fresh = Environment(tmp_path_factory.mktemp("environment"))
    before = fresh.names()
    run(
        *(sys.executable, "-m", "pip", "--python", fresh.python, "install", "-q"),
        *("--disable-pip-version-check", "--no-deps", "--no-index", wheel),
        cwd=fresh.home,
    )
    gained = {name.partition("-")[0] for name in fresh.names() - before}
    assert gained == {"shardis"}, gained
    return fresh


@pytest.fixture
def application(tmp_path: Path) -> Path:
    """An application's folder, with modules named like the server's internal packages."""
    for name in ("router", "protocol", "actors", "shardctl"):
        (tmp_path / f"{name}.py").write_text("raise ImportError('this is the application')\n")
    return tmp_path


def test_site_packages_gain_one_package_and_its_description(environment: Environment) -> None:
    gained = {name for name in environment.names() if name.startswith("shardis")}
    assert len(gained) == 2
    assert "shardis" in gained


def test_importing_it_imports_nothing_of_the_server(
    environment: Environment, application: Path
) -> None:
    code = "import sys; before = list(sys.path); import shardis; assert sys.path == before; "
    code += "print(shardis.__version__, *(name for name in sys.modules if '_server' in name))"
    version = run(environment.python, "-c", code, cwd=application).strip()
    assert f"shardis={version} " in run(
        environment.home / "bin/shardis-server", "--version", cwd=application
    )
    assert f"shardis={version} " in run(
        environment.python, "-m", "shardis", "--version", cwd=application
    )
    assert version in run(environment.home / "bin/shardis", "--version", cwd=application)
    assert version in run(environment.home / "bin/shardctl", "--version", cwd=application)
    assert version in run(environment.home / "bin/shardis-sentinel", "--version", cwd=application)


def test_a_program_starts_a_server_and_stops_it(
    environment: Environment, application: Path
) -> None:
    assert "works" in run(environment.python, TRY, cwd=application)


def test_the_smoke_test_names_every_compiled_dependency() -> None:
    names = [Requirement(line).name for line in PROJECT["project"]["dependencies"]]
    compiled = {
        canonicalize_name(name)
        for name in names
        if any(path.suffix == ".so" for path in metadata.files(name) or ())
    }
    used = " ".join([*try_installed.COMMANDS, try_installed.USED_BY_BACKUPS]).split()
    assert "usearch" in compiled
    assert compiled <= set(used)


def test_tests_of_a_program_are_given_a_server(environment: Environment, application: Path) -> None:
    (application / "test_application.py").write_text(APPLICATION_TEST)
    shown = run(
        *(environment.python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-W", "error"),
        cwd=application,
    )
    assert "4 passed" in shown


def test_a_wheel_holds_every_kernel_and_what_is_read_at_run_time(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
    check_contents(names)
    assert "shardis/py.typed" in names


def check_contents(names: list[str]) -> None:
    private = [name.removeprefix("shardis/_server/") for name in names]
    built = {name.partition(".")[0] for name in private if name.endswith(".so")}
    assert built == {str(path.with_suffix("")) for path in EXTENSIONS}
    documentation = {str(path) for path in tracked() if path.match("protocol/introspection/docs/*")}
    assert documentation
    assert documentation == {
        name for name in private if name.startswith("protocol/introspection/docs/")
    }
    assert {str(path) for path in modules(".py")} <= {*private, *names}


def test_wheels_are_built_for_every_python_that_is_named() -> None:
    wanted = {
        line.rpartition("3.")[2] for line in PROJECT["project"]["classifiers"] if "3." in line
    }
    built = re.findall(r"cp3(\d+)", PROJECT["tool"]["cibuildwheel"]["build"])
    assert wanted == set(built)


@pytest.fixture(scope="module")
def sdist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    tree = tmp_path_factory.mktemp("tree")
    for path in tracked():
        (tree / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, tree / path)
    run(sys.executable, "setup.py", "-q", "sdist", cwd=tree)
    (archive,) = (tree / "dist").glob("*.tar.gz")
    return archive


def test_an_sdist_holds_the_whole_tree_and_nothing_generated(sdist: Path) -> None:
    with tarfile.open(sdist) as archive:
        names = {one.name.partition("/")[2] for one in archive.getmembers() if one.isfile()}
    added = {name for name in names if ".egg-info/" in name} | {"PKG-INFO", "setup.cfg"}
    assert names - added == {str(path) for path in tracked()}


def test_a_missing_compiler_is_said_first(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "setup.py", "-q", "bdist_wheel"],
        cwd=ROOT,
        env={**os.environ, "CC": "no-such-compiler"},
        capture_output=True,
        text=True,
        timeout=BUILD_SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 1
    assert "the C compiler no-such-compiler is missing" in done.stderr.splitlines()[-1]


@pytest.mark.slow
def test_what_is_published_builds_and_serves_without_this_tree(sdist: Path, tmp_path: Path) -> None:
    fresh = Environment(tmp_path / "environment", bare=Path(sys.executable))
    run(
        *(fresh.python, "-m", "pip", "wheel", "-q", "--no-deps", "-w", tmp_path, sdist),
        cwd=tmp_path,
        SHARDIS_CFLAGS="-O0",  # all other tests run optimized code
    )
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        check_contents(archive.namelist())
    install_packages(fresh.python, wheel)
    assert "works" in run(fresh.python, TRY, cwd=tmp_path)


def oldest_compatible_python() -> Path:
    """Return the system's Python if it is an older patch release of our minor version.

    Such a Python can load this tree's extensions. Otherwise return the current interpreter.
    """
    system = Path("/usr/bin/python3")
    series, _, patch = oracles.version(system).rpartition(".")
    is_older = patch.isdecimal() and int(patch) < sys.version_info.micro
    return system if series == sysconfig.get_python_version() and is_older else Path(sys.executable)


@pytest.mark.slow
def test_the_lowest_permitted_dependencies_work(wheel: Path, tmp_path: Path) -> None:
    lowest = [line.replace(">=", "==") for line in PROJECT["project"]["dependencies"]]
    assert all("==" in line for line in lowest), "every dependency needs a lower bound"
    # Debian ships ensurepip separately.
    run(oldest_compatible_python(), "-m", "venv", "--without-pip", "environment", cwd=tmp_path)
    python = tmp_path / "environment/bin/python"
    own = {canonicalize_name(Requirement(line).name) for line in lowest}
    others = tmp_path / "constraints.txt"
    others.write_text("\n".join(str(pin) for pin in pins(TOOL_PINS) if pin.name not in own))
    tools = "pytest", "pytest-timeout", "hypothesis"
    install_packages(python, wheel, *lowest, *tools, "-c", others, "--build-constraints", TOOL_PINS)
    assert "works" in run(python, TRY, cwd=tmp_path)
    run(
        *(python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:shardis"),
        *(f"--basetemp={tmp_path / 'tests'}", *LIBRARY_TESTS),
        cwd=ROOT,
    )
