"""Implements the commands and output of the Lua debugger (SCRIPT DEBUG), as in Redis.

At each line of the script, lua/debugger.pyx asks the `Console` whether to stop. When the script
stops, the console sends its buffered output to the client. It then runs the client's commands,
until one resumes or aborts the script.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from typing import Final, Protocol

from protocol.errors import CommandError

BREAKPOINTS_MAX: Final = 64
SHOWN_BYTES: Final = 256  # default "maxlen" for values and replies
SHOWN_BYTES_MIN: Final = 60
CONTEXT_LINES: Final = 5
CALL_WORDS_MAX: Final = 10
WAIT_MS: Final = 5000  # used if busy-reply-threshold is 0

ABORTED: Final = b"script aborted for user request"
LEFT_ALONE: Final = b"timeout during Lua debugging with client closing connection"
UNKNOWN: Final = b"<error> Unknown Redis Lua debugger command or wrong number of arguments."
TRIMMED: Final = b"<hint> The above reply was trimmed. Use 'maxlen 0' to disable trimming."
HELP: Final = b"""\
Redis Lua debugger help:
[h]elp               Show this help.
[s]tep               Run current line and stop again.
[n]ext               Alias for step.
[c]ontinue           Run till next breakpoint.
[l]ist               List source code around current line.
[l]ist [line]        List source code around [line].
                     line = 0 means: current position.
[l]ist [line] [ctx]  In this form [ctx] specifies how many lines
                     to show before/after [line].
[w]hole              List all source code. Alias for 'list 1 1000000'.
[p]rint              Show all the local variables.
[p]rint <var>        Show the value of the specified variable.
                     Can also show global vars KEYS and ARGV.
[b]reak              Show all breakpoints.
[b]reak <line>       Add a breakpoint to the specified line.
[b]reak -<line>      Remove breakpoint from the specified line.
[b]reak 0            Remove all breakpoints.
[t]race              Show a backtrace.
[e]val <code>        Execute some Lua code (in a different callframe).
[r]edis <cmd>        Execute a Redis command.
[m]axlen [len]       Trim logged Redis replies and Lua var dumps to len.
                     Specifying zero as <len> means unlimited.
[a]bort              Stop the execution of the script. In sync
                     mode dataset changes will be retained.

Debugger functions you can call from Lua scripts:
redis.debug()        Produce logs in the debugger console.
redis.breakpoint()   Stop execution like if there was a breakpoint in the
                     next line of code.""".split(b"\n")

NUMBER = re.compile(rb"-?(0|[1-9][0-9]*)")
LEADING_NUMBER = re.compile(rb"\s*([+-]?[0-9]+)")
LETTERS: Final = (b"\\", b'"', b"n", b"r", b"t", b"a", b"b")
ESCAPES: Final = {
    **{byte: b"\\x%02x" % byte for byte in range(256)},
    **{byte: bytes([byte]) for byte in range(32, 127)},
    **{byte: b"\\" + name for byte, name in zip(b'\\"\n\r\t\a\b', LETTERS, strict=True)},
}


def quoted(text: bytes) -> bytes:
    return b'"%b"' % b"".join([ESCAPES[byte] for byte in text])


def number_at(words: list[bytes], at: int, otherwise: int) -> int:
    """Return the integer that `words[at]` starts with, or 0 if it starts with none.

    Return `otherwise` if `words` has no element at that index.
    """
    if at >= len(words):
        return otherwise
    found = LEADING_NUMBER.match(words[at])
    return int(found[1]) if found else 0


def readable(raw: bytes) -> bytes:
    """Format a RESP-encoded reply for the debugger's output."""
    return _readable(raw, 0)[0]


def _readable(raw: bytes, at: int) -> tuple[bytes, int]:
    kind = raw[at : at + 1]
    end = raw.index(b"\r\n", at)
    line = raw[at + 1 : end]
    after = end + 2
    if kind in (b"+", b"-"):
        return quoted(kind + line), after
    if kind == b":":
        return line, after
    if kind == b"_":
        return b"(null)", after
    if kind == b"#":
        return b"#true" if line == b"t" else b"#false", after
    if kind == b",":
        return b"(double) " + line, after
    if kind in (b"$", b"*") and line == b"-1":
        return b"NULL", after
    if kind == b"$":
        return quoted(raw[after : after + int(line)]), after + int(line) + 2
    if kind not in (b"*", b"~", b"%"):
        return b"", len(raw)
    items = []
    for _ in range(int(line)):
        item, after = _readable(raw, after)
        if kind == b"%":
            value, after = _readable(raw, after)
            item += b" => " + value
        items.append(item)
    opens, closes = {b"*": (b"[", b"]"), b"~": (b"~(", b")"), b"%": (b"{", b"}")}[kind]
    return opens + b",".join(items) + closes, after


class Frame(Protocol):
    """The stack frame in which the script has stopped."""

    def variables(self) -> list[tuple[bytes, bytes]]:
        """Return the names and formatted values of the local variables."""

    def variable(self, name: bytes) -> bytes | None:
        """Return the formatted value of the local variable `name`, or None if there is none.

        The current function is searched first, then its callers.
        """

    def evaluate(self, code: bytes) -> tuple[bool, bytes]:
        """Evaluate Lua code. Return whether it succeeded, and its formatted value or its error."""

    def callers(self) -> list[tuple[int, bytes, int]]:
        """Return the backtrace: the depth, function name and line of each frame."""


class Console:
    """Holds the state of one Lua debugging session, and runs the client's debugger commands.

    `ask` sends output to the client and returns its next command, or [] if it has disconnected. A
    script that runs for `busy_ms` without stopping is paused as a possible infinite loop.
    """

    def __init__(self, script: bytes, ask: Callable[[bytes], list[bytes]], busy_ms: int) -> None:
        script = script.rstrip(b"\r\n")
        self.source = script.split(b"\n") if script else []
        self.ask = ask
        self.wait_seconds = (busy_ms or WAIT_MS) / 1000
        self.line = 0  # the current line
        self.steps = True  # single-step: stop at the next line, and show Redis calls
        self.called = False  # the script called redis.breakpoint()
        self.breakpoints: list[int] = []
        self.bytes_max = SHOWN_BYTES  # 0: no limit
        self.knows_limit = False  # the client has used maxlen, or has seen the hint about it
        self.since = time.monotonic()
        self.shown: list[bytes] = []

    # Events from the script

    def stops(self, late: bool) -> bool:
        """Return whether to stop at the current line, because of stepping or a breakpoint.

        With `late`, also stop if the script has run too long since the last stop. Lua's periodic
        instruction count hook passes `late=True`.
        """
        if late and not self.steps and not self._is_at_breakpoint():
            return time.monotonic() - self.since >= self.wait_seconds
        return self.steps or self._is_at_breakpoint()

    def _is_at_breakpoint(self) -> bool:
        return self.called or self.line in self.breakpoints

    def stop(self, frame: Frame) -> bytes:
        """Pause the script, and run the client's debugger commands until one resumes or aborts it.

        Return b"" to resume the script, or the error message to abort it with.
        """
        is_late = False
        if self.called:
            reason = b"redis.breakpoint() called"
        elif self.line in self.breakpoints:
            reason = b"break point"
        elif self.steps:
            reason = b"step over"
        else:
            reason = b"timeout reached, infinite loop?"
            is_late = True
        self.steps = self.called = False
        self.show(b"* Stopped at %d, stop reason = %b" % (self.line, reason))
        self.show_line(self.line)
        try:
            while True:
                words = self.ask(self.take())
                if not words:
                    self.breakpoints.clear()
                    return LEFT_ALONE if is_late else b""
                name = words[0].lower()
                if name in (b"s", b"step", b"n", b"next"):
                    self.steps = True
                    return b""
                if name in (b"c", b"continue"):
                    return b""
                if name in (b"a", b"abort"):
                    return ABORTED
                self.run(frame, name, words)
        except CommandError as error:  # the client sent an invalid request
            return error.message
        finally:
            self.since = time.monotonic()

    def note_call(self, words: list[bytes]) -> None:
        if self.steps:
            more = len(words) - CALL_WORDS_MAX
            rest = [b"... (%d more)" % (more - 1)] if more > 0 else []
            self.show(b" ".join([b"<redis>", *words[:CALL_WORDS_MAX], *rest]))

    def note_reply(self, raw: bytes) -> None:
        if self.steps:
            self.show_trimmed(b"<reply> " + readable(raw))

    def note_error(self, text: bytes) -> None:
        if self.steps:
            self.show(b"<error> " + text)

    def note_values(self, values: list[bytes]) -> None:
        """Show the arguments of a redis.debug() call."""
        self.show(b"<debug> line %d: %b" % (self.line, b", ".join(values)))

    # Output to the client

    def show(self, line: bytes) -> None:
        self.shown.append(line.replace(b"\r", b" ").replace(b"\n", b" "))

    def show_trimmed(self, line: bytes) -> None:
        if not self.bytes_max or len(line) <= self.bytes_max:
            self.show(line)
            return
        self.show(line[: self.bytes_max] + b" ...")
        if not self.knows_limit:
            self.knows_limit = True
            self.show(TRIMMED)

    def show_line(self, number: int) -> None:
        """Show a source line, with markers for the current line and for breakpoints."""
        text = b"<out of range source code line>"
        if 0 < number <= len(self.source):
            text = self.source[number - 1]
        mark = b"->" if number == self.line else b"  "
        mark += b"#" if number in self.breakpoints else b" "
        self.show(b"%b%-3d %b" % (mark, number, text))

    def take(self) -> bytes:
        """Return the buffered output as a RESP array, and clear the buffer."""
        shown, self.shown = self.shown, []
        return b"*%d\r\n" % len(shown) + b"".join(b"+%b\r\n" % line for line in shown)

    # Commands

    def run(self, frame: Frame, name: bytes, words: list[bytes]) -> None:
        """Run a debugger command that does not resume the script.

        `words` is the whole command, and `name` is its first word in lower case.
        """
        if name in (b"h", b"help"):
            self.shown += HELP
        elif name in (b"t", b"trace"):
            for depth, function, line in frame.callers():
                self.show(b"%b %b:" % (b"From" if depth else b"In", function or b"top level"))
                self.show_line(line)
        elif name in (b"m", b"maxlen"):
            self.limit(words)
        elif name in (b"b", b"break"):
            self.change_breakpoints(words[1:])
        elif name in (b"e", b"eval"):
            done, value = frame.evaluate(b" ".join(words[1:]))
            if done:
                self.show_trimmed(b"<retval> " + value)
            else:
                self.show(b"<error> " + value)
        elif name in (b"r", b"redis") and len(words) > 1:
            texts = [b"".join(b"\\%03d" % byte for byte in word) for word in words[1:]]
            self.steps = True  # shows the call and its reply
            frame.evaluate(b"redis.call('%b')" % b"','".join(texts))
            self.steps = False
        elif name in (b"p", b"print"):
            self.show_variables(frame, words)
        elif name in (b"l", b"list"):
            around = number_at(words, 1, 0)
            self.show_lines(around if around > 0 else self.line, number_at(words, 2, CONTEXT_LINES))
        elif name in (b"w", b"whole"):
            self.show_lines(1, len(self.source))
        else:
            self.show(UNKNOWN)

    def show_lines(self, around: int, context: int) -> None:
        for number in range(1, len(self.source) + 1):
            if abs(around - number) <= context:
                self.show_line(number)

    def limit(self, words: list[bytes]) -> None:
        if len(words) == 2:
            wanted = number_at(words, 1, 0)
            self.bytes_max = max(wanted, SHOWN_BYTES_MIN) if wanted else 0
            self.knows_limit = True
        if self.bytes_max:
            self.show(b"<value> replies are truncated at %d bytes." % self.bytes_max)
        else:
            self.show(b"<value> replies are unlimited.")

    def show_variables(self, frame: Frame, words: list[bytes]) -> None:
        if len(words) == 2:
            value = frame.variable(words[1])
            if value is None and words[1] in (b"KEYS", b"ARGV"):
                value = frame.evaluate(words[1])[1]
            if value is None:
                self.show(b"No such variable.")
            else:
                self.show_trimmed(b"<value> " + value)
            return
        variables = frame.variables()
        for name, value in variables:
            self.show_trimmed(b"<value> %b = %b" % (name, value))
        if not variables:
            self.show(b"No local variables in the current context.")

    def change_breakpoints(self, words: list[bytes]) -> None:
        """Run the `break` command with the arguments in `words`.

        N adds a breakpoint at line N, -N removes it, and 0 removes all. Without arguments, list the
        breakpoints.
        """
        if not words and not self.breakpoints:
            self.show(b"No breakpoints set. Use 'b <line>' to add one.")
        elif not words:
            self.show(b"%d breakpoints set:" % len(self.breakpoints))
            for line in self.breakpoints:
                self.show_line(line)
        for word in words:
            if not NUMBER.fullmatch(word) or word == b"-0":
                self.show(b"Invalid argument:'%b'" % word)
                continue
            line = int(word)
            if line == 0:
                self.breakpoints.clear()
                self.show(b"All breakpoints removed.")
            elif line < 0:
                known = -line in self.breakpoints
                if known:
                    self.breakpoints.remove(-line)
                self.show(
                    b"Breakpoint removed." if known else b"No breakpoint in the specified line."
                )
            elif len(self.breakpoints) == BREAKPOINTS_MAX:
                self.show(b"Too many breakpoints set.")
            elif line > len(self.source):
                self.show(b"Wrong line number.")
            else:
                if line not in self.breakpoints:
                    self.breakpoints.append(line)
                self.show_lines(line, 1)
