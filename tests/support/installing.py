"""Install third-party packages for a test. uv takes seconds where pip takes minutes."""

from __future__ import annotations

import subprocess
import sys

INSTALL_SECONDS = 600


def install_packages(python, *arguments):
    command = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "--python", python]
    subprocess.run([*command, *arguments], check=True, timeout=INSTALL_SECONDS)
