"""Build the release artifacts for `make release`: an sdist, and from it a wheel for this Python.

    python -m scripts.release FOLDER

The same commit and tools always give the same files. To that end, only committed files are used,
and all timestamps are set to SOURCE_DATE_EPOCH, which defaults to the commit's time.
"""

import gzip
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[1]
EPOCH = "SOURCE_DATE_EPOCH"


def committed(folder: Path) -> tuple[Path, str]:
    """Export HEAD into `folder`, and return the exported tree's path and the commit's Unix time.

    When run from an unpacked sdist, return the sdist's root and the mtime of its PKG-INFO.
    """
    if not (ROOT / ".git").exists():
        return ROOT, str(int((ROOT / "PKG-INFO").stat().st_mtime))
    tree = folder / "tree"
    tree.mkdir()
    packed = subprocess.run(["git", "archive", "HEAD"], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "x"], cwd=tree, input=packed.stdout, check=True)
    command = ["git", "log", "-1", "--format=%ct"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    return tree, done.stdout.strip()


def pack_anew(archive: Path, seconds: int) -> None:
    """Repack a .tar.gz reproducibly: sort its entries, and normalize their owners and modes.

    All timestamps are set to the Unix time `seconds`.
    """
    packed = archive.with_suffix(".new")
    with (
        tarfile.open(archive) as old,
        packed.open("wb") as file,
        gzip.GzipFile("", "wb", 9, file, seconds) as compressed,
        tarfile.open(fileobj=compressed, mode="w", format=tarfile.GNU_FORMAT) as new,
    ):
        for member in sorted(old.getmembers(), key=lambda one: one.name):
            runs = member.isdir() or member.mode & 0o100
            member.mode = 0o755 if runs else 0o644
            member.mtime = seconds
            member.uid = member.gid = 0
            member.uname = member.gname = ""
            member.pax_headers = {}
            new.addfile(member, old.extractfile(member) if member.isfile() else None)
    packed.replace(archive)


def run(*command: str | Path) -> None:
    subprocess.run([sys.executable, "-m", *command], cwd=ROOT, check=True)


def build(folder: Path) -> None:
    """Build the sdist and the wheel into a folder."""
    folder.mkdir(parents=True, exist_ok=True)
    os.environ.pop("SHARDIS_BUILD", None)
    os.environ["SHARDIS_OPTIMIZE_ALL"] = "1"
    # auditwheel runs patchelf, which is installed beside this interpreter.
    os.environ["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    os.umask(0o022)
    with tempfile.TemporaryDirectory() as name:
        built = Path(name)
        tree, seconds = committed(built)
        os.environ.setdefault(EPOCH, seconds)
        run("build", "--sdist", "--outdir", built, tree)
        (sdist,) = built.glob("*.tar.gz")
        pack_anew(sdist, int(os.environ[EPOCH]))
        run("pip", "wheel", "--no-deps", "--no-cache-dir", "--wheel-dir", built, sdist)
        (wheel,) = built.glob("*.whl")
        # This tags the wheel with the oldest C library that it can run with.
        run("auditwheel", "repair", "--wheel-dir", folder, wheel)
        shutil.move(sdist, folder / sdist.name)


if __name__ == "__main__":
    build(Path(sys.argv[1]).resolve())
