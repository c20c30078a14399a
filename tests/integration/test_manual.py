"""Tests that the shell examples in docs/*.md work as shown.

Each page's `console` blocks run in order, with their ports replaced by free ones. In a block:

- A line that starts with `$` is a command, which must succeed.
- The lines below it, if any, are its expected output, in which `...` stands for any text.
- A command that ends with `&` starts a server. A later command on the page must stop it.

A `python` block that starts with `# NAME.py` is saved under that name first.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import subprocess
import sys
from urllib.request import urlopen

import pytest
import redis
from redis.crc import key_slot

from tests.support import tracebacks
from tests.support.patience import LIMIT_SECONDS, SCALE, until
from tests.support.servers import ROOT, free_port, free_ports

PAGES = sorted(
    page.name for page in (ROOT / "docs").glob("*.md") if "```console" in page.read_text()
)
PROGRAMS = {
    "shardis-server": f"{sys.executable} -m shardis --shards 2",  # unless the page gives a count
    "python": sys.executable,
    "shardctl": f"{sys.executable} -m shardctl",
    "redis-cli": f"{shutil.which('redis-cli')} --no-raw",  # format output as on a terminal
}
SECONDS_MAX = LIMIT_SECONDS * SCALE


def blocks(page, language):
    text = (ROOT / "docs" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def with_ports(text, ports):
    return re.sub(r"\b\d{4}\b", lambda found: str(ports.get(found[0], found[0])), text)


def python_files(page, ports):
    """Return {file name: text} for the programs that a page tells its reader to save."""
    return {
        name[1]: with_ports(block, ports)
        for block in blocks(page, "python")
        if (name := re.match(r"# (\w+\.py)\n", block))
    }


def is_as_shown(output, shown):
    pattern = ".*".join(map(re.escape, shown.replace("\n...\n", "\n...").split("...")))
    unpadded = re.sub(r" +\n", "\n", output)  # tables pad their last column
    return output == shown or re.fullmatch(pattern, unpadded, re.DOTALL)


def steps(page, ports):
    """Yield (command, expected output) for each console example in the file docs/`page`."""
    text = with_ports("".join(blocks(page, "console")).replace("\\\n", ""), ports)
    for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
        command, _, output = step.partition("\n")
        yield command, output


@pytest.fixture
def shell(tmp_path):
    """Keyword arguments for `subprocess` that run a command in an empty directory.

    Wrappers for shardis-server, shardctl and redis-cli come first on the PATH.
    """
    programs, home = tmp_path / "bin", tmp_path / "home"
    programs.mkdir()
    home.mkdir()
    for name, command in PROGRAMS.items():
        (programs / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (programs / name).chmod(0o755)
    path = os.pathsep.join([str(programs), *os.get_exec_path()])
    return {"cwd": home, "env": os.environ | {"PATH": path, "PYTHONPATH": str(ROOT)}, "text": True}


def test_the_tutorials_are_among_the_pages():
    assert {"getting-started.md", "examples.md", "security.md"} <= set(PAGES)


@pytest.mark.parametrize("page", PAGES)
def test_the_commands_work_as_shown(page, shell, tmp_path):
    for tool in ("redis-cli", "openssl", "curl"):
        if not shutil.which(tool):
            pytest.skip(f"{tool} is not installed")
    log = tmp_path / "server.log"
    ports = {"7000": free_ports(5), "8379": free_port()}  # shard ports follow the main port
    for name, text in python_files(page, ports).items():
        (shell["cwd"] / name).write_text(text)
    with contextlib.ExitStack() as stack:
        for command, output in steps(page, ports):
            if command.endswith("&"):
                file = stack.enter_context(log.open("w"))
                tracebacks.watch(log)
                words = ["sh", "-c", f"exec {command[:-1]}"]
                server = subprocess.Popen(words, stdout=file, stderr=file, **shell)
                stack.enter_context(server)
                stack.callback(server.kill)
                until(lambda: "Ready to accept" in log.read_text(), what=log.read_text)
                if "--dashboard-port" in command:
                    until(lambda: "Dashboard available" in log.read_text(), what=log.read_text)
                continue
            words = ["sh", "-c", command]
            done = subprocess.run(words, capture_output=True, timeout=SECONDS_MAX, **shell)
            assert done.returncode == 0, done
            if output:
                assert is_as_shown(done.stdout, output), done
            else:
                assert "(error)" not in done.stdout, done
            if command.endswith(f"{ports['7000']} SHUTDOWN"):  # the next server may need the port
                assert server.wait(SECONDS_MAX) == 0, log.read_text()
        assert server.wait(SECONDS_MAX) == 0, log.read_text()


def test_the_python_example_runs(shell):
    (program,) = blocks("getting-started.md", "python")
    subprocess.run([sys.executable, "-c", program], check=True, timeout=SECONDS_MAX, **shell)


def test_the_readmes_make_serve_starts_a_server_and_its_dashboard(tmp_path):
    """The README's other command is `make test`, which runs this test."""
    (block,) = blocks("../README.md", "")
    commands = [shlex.split(line, comments=True) for line in block.splitlines()]
    assert commands == [["make", "serve", "ARGS=--shards 4"], ["make", "test"]]
    port, dashboard, log = free_port(), free_port(), tmp_path / "server.log"
    # Use this interpreter and the extensions that are already built.
    options = [f"PY={sys.executable}", "BUILT=", f"DASHBOARD={dashboard}"]
    words = ["make", "serve", *options, f"{commands[0][2]} --port {port} --dir {tmp_path}"]
    with (
        log.open("w") as file,
        subprocess.Popen(words, cwd=ROOT, stdout=file, stderr=file) as make,
        redis.Redis(port=port) as client,
    ):
        try:
            tracebacks.watch(log)
            until(lambda: "Dashboard available" in log.read_text(), what=log.read_text)
            until(lambda: "Ready to accept" in log.read_text(), what=log.read_text)
            assert len({key_slot(key) * 4 // 16384 for key in (b"todo", b"done")}) == 2
            for command, shown in steps("../README.md", {}):
                words = shlex.split(command)[1:]
                reply = client.execute_command(*words)
                printed = f'"{reply.decode()}"' if words[0] == "LMOVE" else f"(integer) {reply}"
                assert f"{printed}\n" == shown
            assert client.mset({"a": 1, "b": 2})
            assert client.mget("a", "b") == [b"1", b"2"]
            with urlopen(f"http://127.0.0.1:{dashboard}/", timeout=SECONDS_MAX) as page:
                assert b"shardis" in page.read()
        finally:
            make.terminate()  # make passes the signal on, and waits for the server
    assert "ready to exit" in log.read_text()
