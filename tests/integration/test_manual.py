"""Tests that the shell examples in docs/ work as shown.

Each page's `console` blocks run in order, with their ports replaced by free ones. In a block:

- A line that starts with `$` is a command, which must succeed.
- The lines below it, if any, are its expected output, in which `...` stands for any text.
- A command that ends with `&` runs in the background. If it is a server, the page must stop it.
- A command with the comment `# repeat until` is repeated until it succeeds with that output.
- `export` and `unset` apply to the later commands.

A block that starts with `# NAME.py` or `# NAME.conf` is saved under that name first.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from urllib.request import urlopen

import pytest
import redis
from redis.crc import key_slot

from tests.support import tracebacks
from tests.support.patience import LIMIT_SECONDS, SCALE, attempts, until
from tests.support.servers import ROOT, free_port, free_ports, oracle_binary

pytestmark = pytest.mark.long

PAGES = sorted(
    str(page.relative_to(ROOT / "docs"))
    for page in (ROOT / "docs").rglob("*.md")
    if "```console" in page.read_text()
)
PROGRAMS = {
    "shardis-server": f"{sys.executable} -m shardis",
    "shardis-sentinel": f"{sys.executable} -m sentinel",
    "python": sys.executable,
    "shardctl": f"{sys.executable} -m shardctl",
    "redis-cli": f"{shutil.which('redis-cli')} --no-raw",  # format output as on a terminal
}
SECONDS_MAX = LIMIT_SECONDS * SCALE


def blocks(page, language):
    text = (ROOT / "docs" / page).read_text()
    found = re.findall(r"^```(\w*)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    return [block for name, block in found if name == language]


def with_ports(text, ports):
    return re.sub(r"\b\d{4,5}\b", lambda found: str(ports.get(found[0], found[0])), text)


def saved_files(page, ports):
    """Return {file name: text} for the files that a page tells its reader to save."""
    return {
        name[1]: with_ports(block, ports)
        for block in (*blocks(page, "python"), *blocks(page, ""))
        if (name := re.match(r"# (\w+\.(?:py|conf))\b", block))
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


def test_the_guide_is_among_the_pages():
    names = "install from-redis configure cache data scale monitor upgrade common-problems"
    guide = {f"guide/{name}.md" for name in names.split()}
    assert guide | {"develop/examples.md", "reference/security.md"} <= set(PAGES)


@contextlib.contextmanager
def background(command, log, shell):
    """Start a command. At the end, kill its process group, which includes an upgraded server."""
    log.touch()
    tracebacks.watch(log)
    words = ["sh", "-c", f"exec {command}"]
    with (
        log.open("w") as file,
        subprocess.Popen(words, stdout=file, stderr=file, process_group=0, **shell) as process,
    ):
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def await_line(log, text):
    until(lambda: text in log.read_text(), what=log.read_text)


def check(command, output, shell):
    """Run a command that is not in the background, and compare what it prints with `output`."""
    program, _, rest = command.partition(" ")
    if program == "export":
        shell["env"].update([shlex.split(rest, comments=True)[0].split("=")])
        return
    if program == "unset":
        del shell["env"][rest]
        return
    for _ in attempts(what=command, pause_seconds=0.5):
        words = ["sh", "-c", command]
        done = subprocess.run(words, capture_output=True, timeout=SECONDS_MAX, **shell)
        is_right = is_as_shown(done.stdout, output) if output else "(error)" not in done.stdout
        if done.returncode == 0 and is_right:
            return
        assert "# repeat until" in command, done


@pytest.mark.sample(page="develop/examples.md")
@pytest.mark.parametrize("page", PAGES)
def test_the_commands_work_as_shown(page, shell, tmp_path):
    for tool in ("redis-cli", "openssl", "curl"):
        if not shutil.which(tool):
            pytest.skip(f"{tool} is not installed")
    # Shard ports follow the main port.
    ports = {"7000": free_ports(5), "7100": free_port(), "8379": free_port()}
    if "redis-server" in "".join(blocks(page, "console")):
        (tmp_path / "bin/redis-server").symlink_to(oracle_binary())
    for name, text in saved_files(page, ports).items():
        (shell["cwd"] / name).write_text(text)
    with contextlib.ExitStack() as stack:
        for number, (command, output) in enumerate(steps(page, ports)):
            if not command.endswith("&"):
                check(command, output, shell)
            elif not command.startswith("shardis-server"):
                stack.enter_context(background(command[:-1], tmp_path / f"{number}.log", shell))
            else:
                log = tmp_path / f"{number}.log"
                # Use two shards, unless the page gives a count or a config file.
                count = "" if "--shards" in command or ".conf" in command else "--shards 2"
                server = stack.enter_context(background(command[:-1] + count, log, shell))
                await_line(log, "Ready to accept")
                if "--dashboard-port" in command:
                    await_line(log, "Dashboard available")
            if command.endswith(f"{ports['7000']} SHUTDOWN"):  # the next server may need the port
                assert server.wait(SECONDS_MAX) == 0, log.read_text()
        assert server.wait(SECONDS_MAX) == 0, log.read_text()


def test_three_servers_come_up_and_switch_as_shown(shell, tmp_path):
    """The three machines are three loopback addresses."""
    if not shutil.which("redis-cli"):
        pytest.skip("redis-cli is not installed")
    page, first = "guide/three-servers.md", free_ports(3)
    ports = {"6379": first, "6380": first + 1, "26379": first + 2}
    hosts = {f"{name}.example": f"127.0.0.{number}" for number, name in enumerate("abc", 2)}
    shell["env"]["SHARDCTL_PORT"] = str(first)

    def local(text):
        return re.sub(r"\w\.example", lambda found: hosts[found[0]], with_ports(text, ports))

    def replication(host):
        client = redis.Redis(host, first, password="PASSWORD")
        with contextlib.suppress(redis.RedisError), contextlib.closing(client):
            return client.info("replication")
        return {}

    def await_all_ready():
        for host in hosts.values():
            until(lambda host=host: replication(host).get("sentinel_state") == "ready")

    def run(command, output=""):
        check(command.replace("redis-cli -h", f"redis-cli -p {first} -h"), output, shell)

    start, use, synchronous, switch = (local(one).splitlines() for one in blocks(page, "sh"))
    files = saved_files(page, ports)
    files["sentinel.conf"] += f"port {first + 2}\n"
    with contextlib.ExitStack() as stack:
        for host in hosts.values():
            (home := tmp_path / host).mkdir()
            for name, text in files.items():
                text = text.replace("announce-ip a.example", f"announce-ip {host}")
                (home / name).write_text(local(text.replace("bind * -::*", f"bind {host}")))
            for command in start:
                log = home / f"{command.split()[0]}.log"
                stack.enter_context(background(command[:-1], log, shell | {"cwd": home}))
        await_all_ready()
        for command, output in zip(use, ("", "role:slave...", "OK\n", '"hello"\n'), strict=True):
            run(command, output)
        run(synchronous[0])
        run(f"{synchronous[1]}  # repeat until it is active", "...sync_guarantee:active...")
        run(switch[0])
        until(lambda: replication(hosts["a.example"]).get("role") == "slave")
        await_all_ready()
        run(f"{switch[1]}  # repeat until the sentinels have seen the new replica")
        run(use[-1], '"hello"\n')


def test_the_python_example_runs(shell):
    (program,) = blocks("develop/python.md", "python")
    subprocess.run([sys.executable, "-c", program], check=True, timeout=SECONDS_MAX, **shell)


@pytest.mark.sample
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
