"""The pre-build check reports what the machine lacks, and what to install."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from scripts import check_machine

ROOT = Path(__file__).resolve().parents[3]


def check(
    *arguments: str, modules: Path | None = None, **environment: str
) -> subprocess.CompletedProcess[str]:
    """Run scripts/check_machine.py with extra environment variables.

    `modules` is a directory whose files shadow standard library modules.
    """
    path = {"PYTHONPATH": str(modules)} if modules else {}
    return subprocess.run(
        [sys.executable, str(ROOT / "scripts" / "check_machine.py"), *arguments],
        env={**os.environ, **path, **environment},
        capture_output=True,
        text=True,
        timeout=60,
    )


@pytest.fixture
def without_venv(tmp_path: Path) -> Path:
    """Return a directory with an ensurepip.py that raises ImportError.

    When it shadows the real module, Python behaves as on Debian without python3-venv.
    """
    folder = tmp_path / "modules"
    folder.mkdir()
    (folder / "ensurepip.py").write_text("raise ImportError('No module named ensurepip')\n")
    return folder


def script(path: Path, text: str) -> str:
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return str(path)


def test_a_machine_that_can_build_hears_nothing() -> None:
    done = check(".venv")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_a_python_without_venv_is_told_what_to_install(without_venv: Path) -> None:
    done = check(".venv", modules=without_venv)
    assert done.returncode == 1
    assert "install python3-venv" in done.stderr
    assert check("", modules=without_venv).returncode == 0  # no venv was requested


def test_a_missing_compiler_is_named() -> None:
    done = check(CC="no-such-cc -O2")
    assert done.returncode == 1
    assert "the C compiler no-such-cc is missing" in done.stderr


def test_a_compiler_without_headers_says_which(tmp_path: Path) -> None:
    broken = script(
        tmp_path / "broken-cc",
        "echo 'In file included from x.c:' >&2\n"
        "echo 'x.c:1: fatal error: stdlib.h: No such file or directory' >&2\nexit 1",
    )
    done = check(CC=broken)
    assert done.returncode == 1
    assert "can't compile a C program" in done.stderr
    assert "fatal error: stdlib.h: No such file" in done.stderr
    assert "included from" not in done.stderr


def test_a_compiler_of_several_words_is_called_by_all_of_them(tmp_path: Path) -> None:
    """Regression: only the first word of CC was run, so a wrapper like ccache looked broken."""
    wrapper = script(tmp_path / "wrapper", 'exec "$@"')
    assert check(CC=f"{wrapper} {shutil.which('cc') or 'cc'}").returncode == 0


def test_python_headers_are_looked_for(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        "import sysconfig\nsysconfig.get_path = lambda name, *_: '/no/such/include'\n"
    )
    done = check(modules=tmp_path)
    assert done.returncode == 1
    assert "/no/such/include/Python.h" in done.stderr
    assert "install python3-dev" in done.stderr


def test_make_stops_there_and_never_breaks_the_packages_of_the_system(
    tmp_path: Path, without_venv: Path
) -> None:
    for name in ("Makefile", "pyproject.toml", "setup.py"):
        shutil.copy(ROOT / name, tmp_path)
    shutil.copytree(ROOT / "scripts", tmp_path / "scripts")
    done = subprocess.run(
        ["make", "build", f"PYTHON={sys.executable}"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(without_venv), "MAKEFLAGS": ""},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode != 0
    assert "install python3-venv" in done.stderr
    assert not (tmp_path / ".venv").exists()
    assert not (tmp_path / ".stamps" / "python").exists()
    assert "break-system-packages" not in (ROOT / "Makefile").read_text()


def test_make_refuses_an_environment_that_an_older_python_made(tmp_path):
    (tmp_path / "tests").mkdir()
    for name in ("Makefile", "pyproject.toml", "tests/constraints.txt"):
        shutil.copy(ROOT / name, tmp_path / name)
    shutil.copytree(ROOT / "scripts", tmp_path / "scripts")
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.version_info = 3, 11, 0\n")
    (tmp_path / ".stamps").mkdir()
    (tmp_path / ".stamps" / "python").write_text(sys.executable)
    environment = {**os.environ, "PYTHONPATH": str(tmp_path), "MAKEFLAGS": ""}
    done = subprocess.run(
        ["make", ".stamps/run"], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert done.returncode != 0
    assert "Python 3.11 is too old" in done.stderr
    assert "run make clean" in done.stderr


def test_setup_refuses_an_older_python_before_pip_resolves_the_dependencies():
    program = (
        "import runpy, setuptools, sys\n"
        "sys.version_info = 3, 11, 0\n"
        "runpy.run_path('setup.py', run_name='__main__')"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, "--name"], cwd=ROOT, capture_output=True, text=True
    )
    assert done.returncode != 0
    assert "Python 3.11 is too old" in done.stderr


def test_a_python_newer_than_the_tested_ones_needs_consent(monkeypatch) -> None:
    def problems(minor):
        with monkeypatch.context() as patch:
            patch.setattr(check_machine, "sys", SimpleNamespace(version_info=(3, minor, 1)))
            return list(check_machine.missing(""))

    newest = int(re.findall(r"Python :: 3\.(\d+)", (ROOT / "pyproject.toml").read_text())[-1])
    monkeypatch.delenv("SHARDIS_UNTESTED_PYTHON", raising=False)
    assert problems(newest) == []
    (problem,) = problems(newest + 1)
    assert f"3.{newest + 1} is untested" in problem
    monkeypatch.setenv("SHARDIS_UNTESTED_PYTHON", "1")
    assert problems(newest + 1) == []


@pytest.mark.parametrize("error", [OSError, ValueError])  # it depends on musl's version
def test_musl_is_refused(monkeypatch, error):
    def confstr(name):
        raise error(name)

    monkeypatch.setattr("os.confstr", confstr)
    (reason,) = check_machine.missing("")
    assert "needs Linux with glibc" in reason
