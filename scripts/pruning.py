"""Reduces the .pxd files that an extension cimports to the declarations that it can reach.

Cython analyses and emits every inline function and type of every cimported file, which is most of
the work for a typical extension. Reachability is decided by name, so it errs towards keeping a
declaration, and a mistake is a compile error. Line numbers are preserved.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final, NamedTuple

WORD: Final = re.compile(r"\w+|\*")
CIMPORT: Final = re.compile(r"^from ([\w.]+) cimport (\([^)]*\)|.*)", re.MULTILINE)
FUNCTION: Final = re.compile(r'cdef (?!(?:class|extern|enum|struct)\b)[^(\n"#:]*?(\w+)\((?!\*)')
TYPE: Final = re.compile(
    r"(?:@.*\n)*c(?:type)?def (?:(?:class|(?:packed )?struct|union) |[^(\n]*\(\*)(\w+)"
)
STATEMENT_START: Final = re.compile(
    r'"""(?s:.*?)"""|^(?P<start>(?:@.*\n)*(?:cdef|cpdef|ctypedef|cimport|from) )', re.M
)
PROSE: Final = re.compile(r'"""(?s:.*?)"""|"(?:\\.|[^"\\\n])*"|\'(?:\\.|[^\'\\\n])*\'|#.*')


class Statement(NamedTuple):
    text: str
    name: str  # of the function or type that it declares; "" for what is always kept
    uses: frozenset[str]
    module: str  # of a cimport; "" for other statements
    imports: dict[str, str]  # local name -> name in that module


class Pruner:
    """Removes the unused declarations from the .pxd files that an extension cimports.

    Each file is read once, so all extensions of a build see the same version of it.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self._texts: dict[str, str] = {}
        self._statements: dict[str, list[Statement]] = {}

    def sources(self, module: str) -> dict[str, str]:
        """Return {path: text} for each file that Cython needs to translate `module` to C.

        The module's own files are complete. Cimported .pxd files keep only what it uses.
        """
        stem = module.replace(".", "/")
        own = {path: text for path in (f"{stem}.pyx", f"{stem}.pxd") if (text := self._read(path))}
        used = {"*", *WORD.findall("\n".join(own.values()))}
        paths = {_path(name) for text in own.values() for name, _ in CIMPORT.findall(text)}
        size = 0
        while size < (size := len(used) + len(paths)):
            for statement in [each for path in paths - own.keys() for each in self._parse(path)]:
                if statement.module:
                    if names := statement.imports.keys() & used:
                        used.update(statement.imports[name] for name in names)
                        paths.add(_path(statement.module))
                elif not statement.name or statement.name in used:
                    used |= statement.uses
        return own | {
            path: "".join(_pruned(statement, used) for statement in self._parse(path))
            for path in paths - own.keys()
            if self._read(path)  # otherwise it comes with Cython
        }

    def _read(self, path: str) -> str:
        if path not in self._texts:
            file = self._root / path
            self._texts[path] = file.read_text(encoding="utf-8") if file.exists() else ""
        return self._texts[path]

    def _parse(self, path: str) -> list[Statement]:
        if path not in self._statements:
            text = self._read(path)
            cuts = [match.start() for match in STATEMENT_START.finditer(text) if match["start"]]
            self._statements[path] = [
                _statement(text[start:end])
                for start, end in zip([0, *cuts], [*cuts, len(text)], strict=True)
            ]
        return self._statements[path]


def _path(module: str) -> str:
    return module.replace(".", "/") + ".pxd"


def _statement(text: str) -> Statement:
    code = PROSE.sub(" ", text)
    if cimport := CIMPORT.match(code):
        items = filter(None, map(WORD.findall, cimport[2].split(",")))
        return Statement(text, "", frozenset(), cimport[1], {item[-1]: item[0] for item in items})
    declared = FUNCTION.match(text) or TYPE.match(text)
    return Statement(text, declared[1] if declared else "", frozenset(WORD.findall(code)), "", {})


def _pruned(statement: Statement, used: set[str]) -> str:
    blank = "\n" * statement.text.count("\n")
    if statement.module:
        names = ", ".join(
            name if name == local else f"{name} as {local}"
            for local, name in statement.imports.items()
            if local in used
        )
        return f"from {statement.module} cimport {names}{blank}" if names else blank
    return blank if statement.name and statement.name not in used else statement.text
