"""Generate the MkDocs source of the documentation site.

    python -m scripts.site FOLDER       writes FOLDER/mkdocs.yml and FOLDER/pages

The site consists of docs/, plus a generated page for each config directive and command. Those pages
take their text from the declarations in the source code, and from the manual.
"""

import json
import re
import shutil
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path

from protocol.command_info import categories_of
from protocol.commands import Command, F, Place
from protocol.introspection.command_docs import Argument, Docs, docs_of
from router.config.directives import (
    BY_NAME,
    DIRECTIVES,
    LINES_ONLY,
    NOT_ACTED_ON,
    OWN,
    Directive,
    Mark,
)
from router.config.kinds import INT_MAX, Bool, Choice, Integer
from scripts.reference.declarations import documented_commands
from scripts.reference.directives import descriptions

ROOT = Path(__file__).parents[1]
DOCS = ROOT / "docs"
DEPLOY = ROOT / "deploy" / "README.md"
COMMAND_CELL = re.compile(r"^\| `([^`]+)` \|", re.MULTILINE)
ROW = re.compile(r"^\| `([a-z0-9_-]+)` \|.*$", re.MULTILINE)
UPWARDS = re.compile(r"\[([^\]]+)\]\((\.\./[^)]*)\)")
HEADING = re.compile(r"^#+ (.+)$")
SETTING = re.compile(r"^(?:# )?([a-z][a-z_-]+) (?!.*[.:;]$).*$")
USAGE_CHARACTERS_MAX = 90
PLACES = {
    Place.SESSION: "the process that holds the connection",
    Place.SHARD: "the shard that owns its key",
    Place.ADMIN: "the router, for the whole server",
    Place.FANOUT: "all shards",
    Place.HOST: "the process that holds the connection, with help from the shards",
}
PLACES_OF_SEVERAL = "the shards that own its keys, as one transaction"
CHAPTERS = {
    "guide": (
        *("install", "from-redis", "configure", "cache", "data", "three-servers", "scale"),
        *("monitor", "upgrade", "common-problems", "checklist"),
    ),
    "develop": (
        *("examples", "differences", "transactions", "key-groups", "scripts", "newer-commands"),
        *("search", "modules", "applications", "python"),
    ),
    "evaluate": ("comparison", "benchmarks", "compatibility", "migrating"),
    "reference": (
        *("commands", "directives", "shardctl", "info", "metrics", "glossary"),
        *("configuration", "security", "memory", "compression", "sizing", "operations"),
        *("monitoring", "troubleshooting", "persistence", "backup", "migration-details"),
        *("topologies", "availability", "replication", "sentinel", "cluster"),
        *("upgrading", "promises", "known-issues"),
    ),
    "internals": ("architecture", "decisions/README", "formats", "testing", "dependencies"),
}
"""The pages of each folder of docs/, in the order of the site's navigation."""
# These pages mention nearly every name, or are quoted elsewhere.
NOT_SEARCHED = (
    *("commands", "directives", "shardctl", "info", "metrics"),
    *("differences", "configuration", "compatibility", "README"),
)


def anchor(heading: str) -> str:
    """Return the URL anchor that GitHub and mkdocs generate for a heading."""
    text = re.sub(r"\[([^\]]+)\]\([^)]*\)", r"\1", heading).lower()
    return re.sub(r"[^\w\- ]", "", text).strip().replace(" ", "-")


def facts(rows: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Format (name, text) pairs as a Markdown list, skipping those with no text."""
    for name, text in rows:
        if text:
            yield f"- **{name}**: {text}"


def quoted(text: str, folder: str) -> str:
    """Adjust the links of a page in `folder`, to quote its `text` in another folder."""
    return re.sub(r"\]\((?!https?:|\.\./)([^)#]+\.md)", rf"](../{folder}/\1", text)


def summaries() -> dict[str, str]:
    """Return each directive's description, with its links adjusted for the directive's page."""
    return {one.name: quoted(one.text, "reference") for one in descriptions()}


def naming(command: str) -> re.Pattern[str]:
    """Return a regex that matches a command's name, but not as a subcommand (SET in CONFIG SET)."""
    return re.compile(rf"(?<![\w-])(?<![A-Z]\s){re.escape(command)}(?![\w-])")


@cache
def sections() -> dict[str, str]:
    """Return {link: text} for the sections of the manual.

    Each link is a Markdown list item, such as "- [Page: Heading](../guide/page.md#heading)".
    """
    found: dict[str, str] = {}
    for name in (f"{folder}/{stem}.md" for folder, stems in CHAPTERS.items() for stem in stems):
        page = DOCS / name
        if page.stem in NOT_SEARCHED:
            continue
        title = heading = ""
        in_code = False
        for line in page.read_text().splitlines():
            in_code ^= line.startswith("```")
            if not in_code and (match := HEADING.match(line)):
                title = title or match[1]
                heading = match[1]
            else:
                target = f"../{name}" + (f"#{anchor(heading)}" if heading != title else "")
                text = title if heading == title else f"{title}: {heading}"
                link = f"- [{text.replace('`', '')}]({target})"
                found[link] = f"{found.get(link, '')}{line} \n"
    return found


def mentions(name: str, wanted: re.Pattern[str]) -> list[str]:
    """Return links to the sections of docs/ that contain `name` and match the regex `wanted`."""
    return [link for link, text in sections().items() if name in text and wanted.search(text)]


# Directives


def explanations() -> dict[str, str]:
    """Map each directive to the comment above it in configs/shardis.conf."""
    found: dict[str, str] = {}
    comment: list[str] = []
    settled = False
    for line in (ROOT / "configs" / "shardis.conf").read_text().splitlines():
        match = SETTING.match(line)
        if match and match[1] in BY_NAME:
            found[match[1]] = " ".join(comment)
            settled = True
        elif line.startswith("# ") and not line.startswith("# --"):
            comment = [line[2:]] if settled else [*comment, line[2:]]
            settled = False
        else:
            comment, settled = [], False
    return {name: text for name, text in found.items() if text}


def values(directive: Directive) -> str:
    """Describe the values that a directive accepts."""
    match directive.kind:
        case Bool():
            return "`yes` or `no`"
        case Choice(words=words):
            return ", ".join(f"`{word}`" for word in words)
        case Integer() as kind:
            unit = ", with units such as `64mb`" if kind.memory else ""
            unit += ", in octal" if kind.octal else ""
            unit += ", or a percentage" if kind.percent else ""
            high = min(kind.high, kind.served)
            return f"a number from {kind.low}" + f" to {high}" * (high < INT_MAX) + unit
        case kind:
            summary = (type(kind).__doc__ or "").partition("\n")[0].rstrip(".")
            return summary[:1].lower() + summary[1:]


def directive_page(directive: Directive, summary: str, explanation: str) -> Iterator[str]:
    """Yield the Markdown lines of a config directive's page.

    `summary` comes from the directive's row, and `explanation` from configs/shardis.conf.
    """
    yield from (f"# {directive.name}", "", summary, "")
    pending = NOT_ACTED_ON.get(directive.name)
    if pending is not None:
        effect = "has no effect" if pending.taken else "cannot be set"
        yield from ("!!! note", f"    This directive {effect}: {pending.reason}.", "")
    if explanation and explanation != summary:
        yield from (explanation, "")
    marks = directive.marks
    when = "`CONFIG SET`, the file and the command line"
    if Mark.IMMUTABLE in marks:
        when = "the file and the command line only"
    elif Mark.PROTECTED in marks:
        when += "; `CONFIG SET` needs `enable-protected-configs`"
    yield from facts(
        [
            ("value", values(directive)),
            ("default", f"`{directive.default}`" if directive.default else "none"),
            ("set by", when if pending is None or pending.taken else ""),
            ("alias", f"`{directive.alias}`" if directive.alias else ""),
            ("in Redis", "not available" if directive in OWN else ""),
        ]
    )
    yield from _more(directive.name, re.compile(rf"(`|--){re.escape(directive.name)}(?![\w-])"))


def _more(name: str, wanted: re.Pattern[str]) -> Iterator[str]:
    found = mentions(name, wanted)
    if found:
        yield from ("", "## See also", "", *found)


# Commands


def usage(argument: Argument) -> str:
    """Format an argument for a usage line."""
    inner = [usage(one) for one in argument.arguments]
    if argument.kind == "oneof":
        text = " | ".join(inner)
        text = text if argument.optional and not argument.token else f"<{text}>"
    elif argument.kind == "block":
        text = " ".join(inner)
    else:
        text = "" if argument.kind == "pure-token" else argument.shown or argument.name
    if argument.token is not None:
        text = f"{argument.token or chr(34) * 2} {text}".strip()
    if argument.multiple:
        whole = argument.multiple_token or argument.token is None
        again = text if whole else text.partition(" ")[2]
        text = f"{text} [{again} ...]"
    return f"[{text}]" if argument.optional else text


def wrapped(words: list[str]) -> Iterator[str]:
    """Join the words of a command's usage, and yield lines that fit the width of the page."""
    line = words[0]
    for word in words[1:]:
        if len(line) + len(word) >= USAGE_CHARACTERS_MAX and line.strip():
            yield line
            line = "   "
        line += f" {word}"
    yield line


def differences() -> list[str]:
    """Return each table row of docs/develop/differences.md as a paragraph.

    Links are adjusted to work from another folder of docs/.
    """
    text = (DOCS / "develop" / "differences.md").read_text()
    text = quoted(text, "develop").replace("](#", "](../develop/differences.md#")
    rows = re.findall(r"^\| (?!Topic |--- )([^|]+) \| ([^|]+) \|$", text, re.MULTILINE)
    return [f"**{topic}.** {difference}" for topic, difference in rows]


def command_page(command: Command, docs: Docs, differ: list[str]) -> Iterator[str]:
    """Yield the Markdown lines of a command's page.

    `differ` holds all differences from Redis, one paragraph each. The page shows those that mention
    the command.
    """
    name = command.name.replace("|", " ")
    yield from (f"# {name}", "", docs.summary, "", "```")
    yield from wrapped([name, *map(usage, docs.arguments)])
    yield from ("```", "")
    several = command.place is Place.SHARD and any(
        keys.last_index != keys.first or keys.count_at for keys in command.keys
    )
    place = "" if command.subcommands else PLACES[command.place]
    arity = abs(command.arity)
    categories = " ".join(f"`@{name}`" for name in categories_of(command))
    replaced = f"since {docs.deprecated_since}; replaced by {docs.replaced_by}"
    yield from facts(
        [
            ("complexity", docs.complexity),
            ("arity", f"{arity}" if command.arity > 0 else f"{arity} or more, including the name"),
            ("since", f"Redis {docs.since}"),
            ("deprecated", replaced if docs.deprecated_since else ""),
            ("categories", categories),
            ("runs in", PLACES_OF_SEVERAL if several else place),
        ]
    )
    if docs.history:
        yield from (
            "",
            "## History",
            "",
            *(f"- {version}: {text}" for version, text in docs.history),
        )
    children = [one for one in command.subcommands if F.INTERNAL not in one.flags]
    if children:
        yield from ("", "## Subcommands", "")
        for one in children:
            found = docs_of(one.name)
            assert found is not None, one.name
            yield f"- [{one.name.replace('|', ' ')}]({page_of(one)}): {found.summary}"
    wanted = naming(name)
    here = [paragraph for paragraph in differ if wanted.search(paragraph)]
    if here:
        yield from ("", "## Differences from Redis", "")
        for paragraph in here:
            yield from (paragraph, "")
    yield from _more(name, wanted)


def page_of(command: Command) -> str:
    return f"{command.name.lower().replace('|', '-').replace(' ', '-')}.md"


# The site


def inside(text: str, page: Path) -> str:
    """Return the `text` of a docs page, with the links that point outside docs/ rewritten.

    A link to deploy/README.md is redirected to the site's copy of that file. Any other such link
    becomes plain text.
    """
    up = "../" * (len(page.relative_to(DOCS).parts) - 1)

    def link(match: re.Match[str]) -> str:
        target = (page.parent / match[2].partition("#")[0]).resolve()
        if target.is_relative_to(DOCS):
            return match[0]
        return f"[{match[1]}]({up}deploy.md)" if target == DEPLOY else match[1]

    return UPWARDS.sub(link, text)


def deploy_page() -> str:
    """Return the text of deploy/README.md, adapted for the documentation site.

    Links to source files would not work there, so they become plain `deploy/...` paths.
    """
    text = DEPLOY.read_text()
    text = re.sub(r"\]\(\.\./docs/", "](", text)
    return re.sub(r"\[([^\]]+)\]\((?![\w/-]+\.md|#)[^)]*\)", r"`deploy/\1`", text)


def linked_row(row: re.Match[str]) -> str:
    """Link a row of docs/reference/directives.md to the directive's page."""
    name = row[1]
    link = f"[`{name}`](../directives/{name}.md)"
    return row[0] if name in LINES_ONLY else row[0].replace(f"`{name}`", link, 1)


def linked_command(cell: re.Match[str]) -> str:
    """Link the first cell of a row of docs/reference/commands.md to the command's page."""
    return f"| [`{cell[1]}`](../commands/{cell[1].lower().replace(' ', '-')}.md) |"


def write(folder: Path) -> None:
    """Write the complete mkdocs input to a folder, replacing its contents."""
    pages = folder / "pages"
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(DOCS, pages)
    for page in DOCS.rglob("*.md"):
        (pages / page.relative_to(DOCS)).write_text(inside(page.read_text(), page))
    (pages / "deploy.md").write_text(deploy_page())
    for name, row, linked in (
        ("directives.md", ROW, linked_row),
        ("commands.md", COMMAND_CELL, linked_command),
    ):
        page = pages / "reference" / name
        page.write_text(row.sub(linked, page.read_text()))
    (pages / "directives").mkdir()
    known, explained = summaries(), explanations()
    for directive in DIRECTIVES:
        lines = directive_page(directive, known[directive.name], explained.get(directive.name, ""))
        (pages / "directives" / f"{directive.name}.md").write_text("\n".join(lines) + "\n")
    (pages / "commands").mkdir()
    differ = differences()
    for command, docs in documented_commands():
        text = "\n".join(command_page(command, docs, differ))
        (pages / "commands" / page_of(command)).write_text(text + "\n")
    navigation: list[object] = [{"Start": "README.md"}]
    for chapter, names in CHAPTERS.items():
        extra = ["deploy.md"] if chapter == "guide" else []
        navigation.append({chapter.title(): [f"{chapter}/{name}.md" for name in names] + extra})
    settings = {
        "INHERIT": str(ROOT / "mkdocs.yml"),
        "docs_dir": str(pages),
        "site_dir": str(folder / "site"),
        "nav": navigation,
    }
    (folder / "mkdocs.yml").write_text(json.dumps(settings, indent=2))  # JSON is valid YAML


if __name__ == "__main__":
    write(Path(sys.argv[1]).resolve())
