"""Run the real router with fake workers and shards (tests/integration/fakes.py) as a subprocess."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.support import tracebacks
from tests.support.servers import free_port

FAKES = Path(__file__).resolve().parents[1] / "integration" / "fakes.py"
PATIENCE_SECONDS = 10.0


def alive(pid: int) -> bool:
    """Return whether a process is running. A zombie does not count."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except OSError:
        return False


class Server:
    """A subprocess that runs the real router with fake workers and shards.

    Its stdout and stderr go to the file `self.log`.
    """

    def __init__(
        self, tmp_path: Path, *options: str, environment: dict[str, str] | None = None
    ) -> None:
        self.port = free_port()
        self.directory = tmp_path
        self.log = tmp_path / "log"
        words = ["--port", str(self.port), "--bind", "127.0.0.1", "--shards", "2",
                 "--io-workers", "2", "--save", "", "--dir", str(tmp_path), *options]  # fmt: skip
        with self.log.open("wb") as log:
            tracebacks.watch(self.log)
            self.process = subprocess.Popen(
                [sys.executable, str(FAKES), *words],
                stdout=log,
                stderr=log,
                env={
                    **os.environ,
                    "TMPDIR": str(tmp_path),
                    "XDG_RUNTIME_DIR": "",
                    **(environment or {}),
                },
            )

    def ask(self, line: str) -> bytes:
        with socket.create_connection(("127.0.0.1", self.port), 5) as client:
            client.sendall(line.encode() + b"\n")
            return client.recv(1 << 16)

    def topology(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.ask("topology"))
        return found

    def pids(self, kind: str) -> list[int]:
        text = self.ask(f"admin INFO {kind}s").decode()
        return [int(part.split(",")[0]) for part in text.split("pid=")[1:]]

    def text(self) -> str:
        return self.log.read_text()
