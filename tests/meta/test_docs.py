"""Check the documentation: links resolve, example commands are valid, and nothing is missing."""

from __future__ import annotations

import ast
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from dashboard.metrics import INSTANCE
from protocol.commands import F
from router.config.directives import BY_NAME, DIRECTIVES, LINES_ONLY
from router.table import full_table
from scripts import site
from scripts.reference import directives, example_config, fields
from scripts.reference import pages as reference
from shardctl.main import main as shardctl
from tests.meta.sources import ROOT, tracked

PAGES = [path for path in tracked() if path.suffix == ".md"]
LINK = re.compile(r"(?<!!)\[[^\]]+\]\(([^)\s]+)\)")
BLOCK = re.compile(r"^ *```([a-z]*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^(?:[$#] )?(?:exec )?(?:[\w./~-]*/)?(shardctl|shardis-server|make) (.*)$")
PROSE = re.compile(r"\s{2,}.*|\s#.*|\s*[|>&].*$")


def text_of(page: Path) -> str:
    return (ROOT / page).read_text()


def without_code(text: str) -> str:
    return BLOCK.sub("", text)


def anchors(page: Path) -> set[str]:
    lines = without_code(page.read_text()).splitlines()
    return {site.anchor(match[1]) for match in map(site.HEADING.match, lines) if match}


def commands() -> Iterator[tuple[Path, str, list[str]]]:
    """Yield (page, program, args) for each example command in the documentation."""
    for page in PAGES:
        for _, block in BLOCK.findall(text_of(page)):
            for line in block.replace("\\\n", "").splitlines():
                found = COMMAND.match(line.strip())
                if found:
                    yield page, found[1], shlex.split(PROSE.sub("", found[2]))


@pytest.mark.parametrize("page", PAGES, ids=str)
def test_links_lead_somewhere(page: Path) -> None:
    for target in LINK.findall(without_code(text_of(page))):
        if target.startswith(("http://", "https://", "mailto:")):
            continue
        name, _, anchor = target.partition("#")
        path = (ROOT / page).parent / name if name else ROOT / page
        assert path.exists(), target
        assert not anchor or anchor in anchors(path), target


def test_commands_in_the_pages_can_be_run() -> None:
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    seen = set()
    for page, program, words in commands():
        seen.add(program)
        shown = f"{page}: {program} {shlex.join(words)}"
        if program == "make":
            assert {word for word in words if word.isalpha()} <= targets, shown
        elif program == "shardctl":
            with click.Context(shardctl, resilient_parsing=True) as context:
                found = shardctl.commands.get(words[0])
                assert found is not None or words[0].startswith("-"), shown
                options = {name for one in _all_commands(found) for name in _options(one)}
                assert {word for word in words if re.match(r"--?[a-z]", word)} <= options, shown
                context.close()
        else:
            named = {word[2:] for word in words if re.match(r"--[a-z]", word)}
            assert named - {"version", "check-system", "help"} <= {*BY_NAME, *LINES_ONLY}, shown
    assert seen == {"make", "shardctl", "shardis-server"}


def test_make_help_explains_each_target() -> None:
    declared = " ".join(re.findall(r"^\.PHONY: (.*)", text_of(Path("Makefile")), re.MULTILINE))
    steps = re.compile(r"help|extensions|(copy|build|asan)-.*")  # of other targets
    shown = subprocess.check_output(["make", "help"], cwd=ROOT, text=True)
    explained = set(re.findall(r"^([a-z-]+)  +\w", shown, re.MULTILINE))
    assert explained == {name for name in declared.split() if not steps.fullmatch(name)}


def _all_commands(found: click.Command | None) -> Iterator[click.Command]:
    yield found or shardctl
    if isinstance(found, click.Group):
        yield from found.commands.values()


def _options(command: click.Command) -> Iterator[str]:
    for parameter in command.params:
        yield from parameter.opts


def test_python_in_the_pages_is_python() -> None:
    blocks = [
        (page, block)
        for page in PAGES
        for language, block in BLOCK.findall(text_of(page))
        if language == "python"
    ]
    assert blocks
    for page, block in blocks:
        ast.parse(block, str(page))


def test_each_directive_and_command_has_its_page(tmp_path: Path) -> None:
    site.write(tmp_path / "docs")
    pages = tmp_path / "docs" / "pages"
    assert {path.stem for path in (pages / "directives").iterdir()} == {
        directive.name for directive in DIRECTIVES
    }
    shown = [command for command in full_table() if F.INTERNAL not in command.flags]
    assert {path.name for path in (pages / "commands").iterdir()} == set(map(site.page_of, shown))
    text = (pages / "reference" / "directives.md").read_text()
    listed = set(re.findall(r"`([a-z0-9_-]+)`\]?", text))
    assert {directive.name for directive in DIRECTIVES} | set(LINES_ONLY) <= listed
    page = (pages / "commands" / "lset.md").read_text()
    for part in ("LSET key index element", "**arity**: 4", "O(N)", "refuses an index beyond 32"):
        assert part in page
    assert "MSET" not in (pages / "commands" / "config-set.md").read_text().partition("\n## ")[0]
    for path in pages.rglob("*.md"):
        for target in LINK.findall(without_code(path.read_text())):
            assert "://" in target or (path.parent / target.partition("#")[0]).exists(), path


def test_a_directives_values_are_described_in_words() -> None:
    """The docs describe each directive's values in prose, not with a Python signature.

    A signature would appear if a dataclass had no docstring, because Python then generates one.
    """
    described = {directive.name: site.values(directive) for directive in DIRECTIVES}
    assert not [name for name, text in described.items() if not text or re.match(r"\w+\(", text)]
    assert "OOM score" in described["oom-score-adj-values"]


def test_nothing_is_described_that_is_not_there() -> None:
    assert set(site.summaries()) == {one.name for one in DIRECTIVES} | set(LINES_ONLY)


def test_the_reference_is_current() -> None:
    pages = reference.pages()
    listed = {reference.FOLDER / f"{name}.md" for name in site.CHAPTERS["reference"]}
    assert set(pages) <= listed == set(reference.FOLDER.iterdir())
    for path, text in pages.items():
        assert path.read_text() == text, "run: make reference"


def test_the_example_config_is_current() -> None:
    text = example_config.PATH.read_text()
    assert example_config.completed(text) == text, "run: make reference"


def test_the_example_config_gains_a_directive_that_it_omits() -> None:
    by_hand = example_config.PATH.read_text().replace('\ncache-databases ""\n', "\n")
    text = example_config.completed(by_hand)
    entry = '\n# A policy and the only databases that it evicts from.\ncache-databases ""\n'
    assert entry in text.partition(example_config.HEADING)[2]
    assert example_config.completed(text) == text


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("    #: Server certificate.\n", "", "add a #: comment above tls-cert-file"),
        ("#: ## Timers", "#: ## Clocks", "section 'Clocks' is not one of"),
    ],
)
def test_a_directive_needs_a_description_and_a_section(old, new, error, tmp_path, monkeypatch):
    (source := tmp_path / "directives.py").write_text(
        directives.SOURCE.read_text().replace(old, new)
    )
    monkeypatch.setattr(directives, "SOURCE", source)
    with pytest.raises(ValueError, match=error):
        directives.descriptions()


def source_of(*folders: str) -> str:
    paths = (path for path in tracked() if path.parts[0] in folders)
    return "".join(text_of(path) for path in paths if path.suffix in (".py", ".pyx"))


def test_the_optional_info_fields_of_the_reference_are_in_the_source() -> None:
    source = source_of("router", "replication", "shards")
    described = {name for section in fields.SOMETIMES.values() for name in section}
    assert {name for name in described if f'"{re.sub("N.*", "", name)}' not in source} == set()


def test_the_reference_has_the_metrics_that_a_new_server_lacks() -> None:
    source = "".join(path.read_text() for path in (ROOT / "dashboard").glob("*metrics.py"))
    named = set(re.findall(r'"((?:shardis|redis)_\w+)"', source)) - set(INSTANCE)
    page = text_of(Path("docs/reference/metrics.md"))
    assert named
    assert {name for name in named if not re.search(rf"`{name}(_total)?`", page)} == set()


def test_the_site_and_the_index_have_all_pages() -> None:
    named = {f"{folder}/{name}.md" for folder, names in site.CHAPTERS.items() for name in names}
    there = {str(path.relative_to(site.DOCS)) for path in site.DOCS.rglob("*.md")}
    # The architecture page and the list of decisions link to the other internals.
    assert {name for name in there - named if not name.startswith("internals/")} == {"README.md"}
    assert named <= there & set(LINK.findall(text_of(Path("docs/README.md"))))


def test_the_pages_that_messages_and_configs_cite_exist() -> None:
    suffixes = (".py", ".conf", ".yaml", ".yml", ".toml", ".json", ".service", ".js", ".html")
    suffixes += (".pyx", ".pxd")
    cited = {
        (str(path), name)
        for path in tracked()
        if path.suffix in suffixes and path.parts[0] != "tests"
        for name in re.findall(r"\bdocs/[\w/-]+\.md", text_of(path))
    }
    assert cited
    assert {(path, name) for path, name in cited if not (ROOT / name).exists()} == set()


@pytest.mark.parametrize("path", ["configs/cache.conf", "examples/cache_and_queue.conf"])
def test_the_guide_shows_the_example_configs(path: str) -> None:
    lines = [line for line in text_of(Path(path)).splitlines() if line and line[0] != "#"]
    shown = "\n".join([f"# {Path(path).name}", *lines, "```"])
    assert shown in text_of(Path("docs/guide/cache.md"))
