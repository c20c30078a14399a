"""Builds the Cython extensions for setup.py: in parallel, with progress, through a cache.

The cache holds finished extensions, keyed by everything that goes into one: its source, what it
uses of other .pxd files, the flags, and the versions of Cython, Python, libc and the compiler.
It also holds the generated C, which does not depend on the Python version or the flags.
Branches, clones, build modes and `pip install .` therefore share their work. SHARDIS_CACHE names
the folder (default: ~/.cache/shardis); an empty value keeps the cache inside the build folder.
"""

from __future__ import annotations

import contextlib
import filecmp
import gc
import hashlib
import math
import os
import platform
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Callable, Iterator
from multiprocessing import connection
from multiprocessing.context import ForkProcess
from pathlib import Path
from typing import Any, ClassVar, Final

from setuptools import Extension
from setuptools.command.build_ext import build_ext
from setuptools.errors import CCompilerError, CompileError

from scripts import optimization
from scripts.pruning import Pruner

SHARED_UTILITY: Final = "protocol._cython"
"""Cython's runtime support, compiled once instead of into every extension."""
CACHE_BYTES_MAX: Final = 2 * 1024**3
PRECOMPILE_EXTENSIONS_MIN: Final = 5
IS_FULLY_OPTIMIZED: Final = os.environ.get("SHARDIS_OPTIMIZE_ALL") == "1"
"""Whether to skip scripts/optimization.py, which trades a little speed for a shorter build."""


class Cache:
    """A folder of files named by key. Concurrent builds may share it."""

    def __init__(self, fallback: Path) -> None:
        try:
            home = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
            folder = os.environ.get("SHARDIS_CACHE", home / "shardis")
            self.folder = Path(folder or fallback, "extensions")
            self.folder.mkdir(parents=True, exist_ok=True)
            tempfile.TemporaryFile(dir=self.folder).close()
        except (OSError, RuntimeError):  # no home directory, or a read-only one
            self.folder = fallback / "extensions"
            self.folder.mkdir(parents=True, exist_ok=True)

    def restore(self, key: str, target: Path) -> bool:
        """Copy the cached file to `target`. Return False if it is not cached."""
        cached = self.folder / key
        try:
            os.utime(cached)
            if not target.exists() or not filecmp.cmp(cached, target, shallow=False):
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(cached, target)
        except OSError:
            return False
        return True

    def store(self, key: str, source: Path) -> None:
        """Add a file atomically."""
        with tempfile.NamedTemporaryFile(dir=self.folder, delete=False) as file:
            shutil.copy(source, file.name)
            os.fsync(file)
        os.replace(file.name, self.folder / key)

    def trim(self) -> None:
        """Delete the least recently used files beyond CACHE_BYTES_MAX."""
        total = 0
        with contextlib.suppress(FileNotFoundError):  # another build is trimming too
            for path in sorted(self.folder.iterdir(), key=os.path.getmtime, reverse=True):
                total += path.stat().st_size
                if total > CACHE_BYTES_MAX:
                    path.unlink()


class CachedBuild(build_ext):
    """Translates and compiles only the extensions that the cache lacks."""

    directives: ClassVar[dict[str, Any]] = {}
    jobs: ClassVar[int] = 1

    def build_extensions(self) -> None:
        cache, pruner = Cache(Path(self.build_temp)), Pruner(Path.cwd())
        sources = {extension.name: pruner.sources(extension.name) for extension in self.extensions}
        c_keys = {name: self._c_key(name, texts) for name, texts in sources.items()}
        keys = self._keys(c_keys)
        missing = [
            extension
            for extension in self.extensions
            if not cache.restore(keys[extension.name], self._target(extension))
        ]
        # Largest first, so that no core idles at the end.
        missing.sort(key=_size, reverse=True)
        if len(missing) >= PRECOMPILE_EXTENSIONS_MIN:
            self._precompile_python_h(missing)

        def generate_c(name: str) -> Path:
            c_file = Path(f"{name.replace('.', '/')}.c")
            if not cache.restore(c_keys[name], c_file):
                c_file.unlink(missing_ok=True)  # Cython refuses to overwrite an annotated file
                translate(name, sources[name], self.directives)
                if not IS_FULLY_OPTIMIZED:
                    c_file.write_text(optimization.annotate(c_file.read_text("utf-8")), "utf-8")
                cache.store(c_keys[name], c_file)
            return c_file

        def build(extension: Extension) -> None:
            extension.sources = [str(generate_c(extension.name))]
            self._target(extension).unlink(missing_ok=True)
            self.build_extension(extension)
            cache.store(keys[extension.name], self._target(extension))

        gc.disable()  # Cython's caches keep nearly everything reachable
        try:
            # The first translation loads Cython's modules and templates. The children inherit them.
            if first := next((each for each in missing if each.sources), None):
                generate_c(first.name)
            for count, name in enumerate(_in_children(build, missing, self.jobs), 1):
                print(f"[{count}/{len(missing)}] Compiled {name}", flush=True)
        finally:
            gc.enable()
        cache.trim()

    def _target(self, extension: Extension) -> Path:
        return Path(self.get_ext_fullpath(extension.name))

    def _precompile_python_h(self, extensions: list[Extension]) -> None:
        """Parse Python.h once for extensions with the same flags, if the compiler can."""
        header = Path(self.build_temp, "precompiled.h")
        header.parent.mkdir(parents=True, exist_ok=True)
        header.write_text('#define PY_SSIZE_T_CLEAN\n#include "Python.h"\n')
        flags = extensions[0].extra_compile_args
        includes = [f"-I{folder}" for folder in self.compiler.include_dirs]
        command = [*self.compiler.compiler_so, *includes, *flags, "-x", "c-header", header]
        if subprocess.call([*command, "-o", f"{header}.gch"]) == 0:
            for extension in extensions:
                if extension.extra_compile_args == flags:
                    extension.extra_compile_args = [*flags, "-include", str(header)]

    def _c_key(self, module: str, sources: dict[str, str]) -> str:
        import Cython

        rewriter = b"" if IS_FULLY_OPTIMIZED else Path(optimization.__file__).read_bytes()
        texts = [*sorted(sources.items()), rewriter]
        return _digest(Cython.__version__, self.directives, SHARED_UTILITY, module, texts)

    def _keys(self, c_keys: dict[str, str]) -> dict[str, str]:
        compiler = self.compiler.compiler_so
        version = subprocess.run([*compiler, "--version"], capture_output=True, check=False).stdout
        tools = (sys.version, platform.libc_ver(), version, compiler, self.compiler.linker_so)
        keys = {}
        for extension in self.extensions:
            flags = (extension.extra_compile_args, extension.extra_link_args, extension.libraries)
            file = self.get_ext_filename(extension.name)  # type: ignore[no-untyped-call]
            keys[extension.name] = _digest(tools, flags, file, c_keys[extension.name])
        return keys


def _in_children(
    build: Callable[[Extension], None], extensions: list[Extension], jobs: int
) -> Iterator[str]:
    """Build each extension in a forked process, and yield the names as they finish.

    A reused process would grow by about 15 MB with each translation.
    """

    def run(extension: Extension) -> None:
        try:
            build(extension)
        except (CCompilerError, KeyboardInterrupt) as error:
            sys.exit(str(error))  # a traceback would bury the compiler's message

    waiting = deque(extensions)
    running: list[ForkProcess] = []
    try:
        while waiting or running:
            while waiting and len(running) < jobs:
                child = ForkProcess(name=waiting[0].name, target=run, args=[waiting.popleft()])
                child.start()
                running.append(child)
            ended = connection.wait([each.sentinel for each in running])
            child = next(each for each in running if each.sentinel in ended)
            child.join()
            running.remove(child)
            if child.exitcode == -signal.SIGKILL:
                raise CompileError(
                    f"building {child.name} was killed. If memory ran out, use fewer jobs:"
                    " make JOBS=1, or SHARDIS_JOBS=1 for pip"
                )
            if child.exitcode:
                raise CompileError(f"building {child.name} failed with exit code {child.exitcode}")
            yield child.name
    finally:
        for child in running:
            child.join()


def _size(extension: Extension) -> float:
    """Return the source size, for scheduling. The large shared utility module sorts first."""
    return sum(map(os.path.getsize, extension.sources)) or math.inf


def _digest(*inputs: object) -> str:
    return hashlib.sha256(repr(inputs).encode()).hexdigest()


def translate(module: str, sources: dict[str, str], directives: dict[str, Any]) -> None:
    """Translate `module` to C with Cython, and write the C file beside its .pyx.

    Cython reads the texts in `sources`, {path: text}, instead of the files on disk.
    """
    from Cython.Build import cythonize
    from Cython.Compiler import Main

    options = {"shared_utility_qualified_name": SHARED_UTILITY, "compiler_directives": directives}
    if module == SHARED_UTILITY:
        cythonize([Extension(module, [])], force=True, quiet=True, **options)
        return
    stem = module.replace(".", "/")
    output = os.path.abspath(f"{stem}.c")
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        for name, text in sources.items():
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(text, encoding="utf-8")
            for package in Path(name).parents[:-1]:
                (package / "__init__.py").touch()
        result = Main.compile(
            os.path.abspath(f"{stem}.pyx"),
            full_module_name=module,
            include_path=[os.getcwd()],
            output_file=output,
            **options,
        )
    if result.num_errors:
        raise CompileError(f"Cython failed on {stem}.pyx")
