"""Print the requirements in pyproject.toml, one per line.

    dependencies.py [--only] [EXTRA ...]

With `--only`, print only the requirements of the extras, and not the server's own. The Makefile
uses this script to install the dependencies without the project itself.
"""

import sys
import tomllib
from pathlib import Path

project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
is_only = sys.argv[1:2] == ["--only"]
requirements = [] if is_only else list(project["dependencies"])
for extra in sys.argv[1 + is_only :]:
    requirements += project["optional-dependencies"][extra]
sys.stdout.write("\n".join(requirements) + "\n")
