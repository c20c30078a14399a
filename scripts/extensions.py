"""Builds the Cython extensions for setup.py: in parallel, with progress, through a cache.

The cache holds finished extensions, keyed by everything that goes into one: its source, the .pxd
files that it cimports, the flags, and the versions of Cython, Python, libc and the compiler.
Branches, clones, build modes and `pip install .` therefore share their work. SHARDIS_CACHE names
the folder (default: ~/.cache/shardis); an empty value keeps the cache inside the build folder.
"""

from __future__ import annotations

import contextlib
import filecmp
import gc
import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Any, ClassVar, Final

from setuptools import Extension
from setuptools.command.build_ext import build_ext

SHARED_UTILITY: Final = "protocol._cython"
"""Cython's runtime support, compiled once instead of into every extension."""
CACHE_BYTES_MAX: Final = 2 * 1024**3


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
        """Make `target` the cached file, if there is one."""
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
        cache, keys = Cache(Path(self.build_temp)), self._keys()
        missing = [
            extension
            for extension in self.extensions
            if not cache.restore(keys[extension.name], self._target(extension))
        ]

        def compile_one(extension: Extension) -> str:
            self._target(extension).unlink(missing_ok=True)
            self.build_extension(extension)
            return str(extension.name)

        with ThreadPoolExecutor(self.jobs) as pool:
            self._translate(missing)
            unchanged = keys.items() & self._keys().items()  # not edited during translation
            # Largest first, so that no core idles at the end.
            missing.sort(key=lambda extension: -os.path.getsize(extension.sources[0]))
            futures = [pool.submit(compile_one, extension) for extension in missing]
            try:
                for count, future in enumerate(as_completed(futures), 1):
                    name = future.result()
                    print(f"[{count}/{len(missing)}] Compiled {name}", flush=True)
                    if (name, keys[name]) in unchanged:
                        cache.store(keys[name], Path(self.get_ext_fullpath(name)))
            finally:
                pool.shutdown(cancel_futures=True)
        cache.trim()

    def _target(self, extension: Extension) -> Path:
        return Path(self.get_ext_fullpath(extension.name))

    def _keys(self) -> dict[str, str]:
        import Cython
        from Cython.Build.Dependencies import create_dependency_tree

        compiler = self.compiler.compiler_so
        version = subprocess.run([*compiler, "--version"], capture_output=True, check=False).stdout
        tools = (Cython.__version__, sys.version, platform.libc_ver(), version)
        options = (compiler, self.compiler.linker_so, self.directives, SHARED_UTILITY)
        tree = create_dependency_tree()
        keys = {}
        for extension in self.extensions:
            flags = (extension.extra_compile_args, extension.extra_link_args, extension.libraries)
            file = self.get_ext_filename(extension.name)  # type: ignore[no-untyped-call]
            digest = hashlib.sha256(repr((tools, options, flags, file)).encode())
            if extension.name != SHARED_UTILITY:
                inputs = tree.all_dependencies(extension.name.replace(".", "/") + ".pyx")
                for content in sorted({Path(path).read_bytes() for path in inputs}):
                    digest.update(hashlib.sha256(content).digest())
            keys[extension.name] = digest.hexdigest()
        return keys

    def _translate(self, extensions: list[Extension]) -> None:
        """Replace each extension's source by the C file that Cython generates from it."""
        from Cython.Build import cythonize

        gc.set_threshold(100_000)  # the default spends a tenth of the time scanning syntax trees
        translated = cythonize(
            extensions,
            nthreads=self.jobs if len(extensions) > 1 else 0,
            force=True,
            shared_utility_qualified_name=SHARED_UTILITY,
            compiler_directives=dict(self.directives),
        )
        sources = {extension.name: extension.sources for extension in translated}
        for extension in extensions:
            extension.sources = sources[extension.name]
