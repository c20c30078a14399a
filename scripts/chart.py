"""Package the Helm chart so that it names the image of its own release.

python -m scripts.chart REPOSITORY FOLDER
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from protocol.version import SHARDIS_VERSION
from scripts import oracles

CHART: Final = Path(__file__).parents[1] / "deploy/helm/shardis"
IMAGE: Final = re.compile(r"^#.*\nimage:\n  repository: .*\n  tag: .*\n", re.MULTILINE)


def package(repository: str, folder: str) -> None:
    if ":" in repository.rpartition("/")[2]:
        sys.exit(f"{repository} has a tag. Name only the repository.")
    if (helm := oracles.find("helm")) is None:
        sys.exit(oracles.advice("helm"))
    with tempfile.TemporaryDirectory() as scratch:
        values = shutil.copytree(CHART, Path(scratch, CHART.name)) / "values.yaml"
        image = f'image:\n  repository: {repository}\n  tag: "{SHARDIS_VERSION}"\n'
        text, count = IMAGE.subn(image, values.read_text())
        assert count == 1, "values.yaml has no image in the expected form"
        values.write_text(text)
        subprocess.run([helm, "package", values.parent, "--destination", folder], check=True)


if __name__ == "__main__":
    package(*sys.argv[1:])
