"""Generate the pages of docs/reference/ that come from the code."""

from pathlib import Path

from scripts.reference import declarations, directives, info, metrics, tool

FOLDER = Path(__file__).parents[2] / "docs" / "reference"


def pages() -> dict[Path, str]:
    """Return the generated text of each reference page, by path. Starts a temporary server."""
    sample = info.sample()
    lines = {
        "commands.md": declarations.command_lines(),
        "directives.md": directives.lines(),
        "shardctl.md": tool.lines(),
        "info.md": info.lines(sample),
        "metrics.md": metrics.lines(sample),
    }
    return {FOLDER / name: "\n".join(page) + "\n" for name, page in lines.items()}
