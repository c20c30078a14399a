"""The source avoids APIs that Python omits when it is built against an old C library.

conda-forge's Python is built for glibc 2.17 and the Linux headers of that time.
"""

from __future__ import annotations

import re

import pytest

from tests.meta.sources import ROOT, modules

OPTIONAL = {
    "os": r"memfd_create|MFD_\w+|pidfd_open|P_PIDFD|PIDFD_\w+|eventfd\w*|EFD_\w+|timerfd_\w+"
    r"|copy_file_range|splice|getrandom|GRND_\w+|RWF_\w+|O_TMPFILE|setns|unshare",
    "signal": r"pidfd_send_signal",
    "fcntl": r"F_\w*SEAL\w*|F_OFD_\w+",
    "mmap": r"MADV_FREE|MADV_\w+ONFORK",
    "select": r"EPOLLEXCLUSIVE",
    "socket": r"SO_INCOMING_\w+|TCP_NOTSENT_LOWAT|IPPROTO_MPTCP|IPV6_DONTFRAG|IPV6_\w*PATHMTU",
}
USE = re.compile(
    "|".join(
        rf"(?:\b{module}\.|^from {module} import (?:\([^)]*|.*)\b)(?:{names})\b"
        for module, names in OPTIONAL.items()
    ),
    re.MULTILINE,
)
NAME = re.compile("|".join(OPTIONAL.values()))  # a fast filter: USE is slow to search for
WITH_FALLBACK = {("actors/system/memory_file.py", "os.memfd_create")}


def test_optional_attributes_are_only_used_behind_a_fallback() -> None:
    uses = {
        (str(path), use)
        for path in modules(".py", ".pyx")
        if NAME.search(text := (ROOT / path).read_text())
        for use in USE.findall(text)
    }
    assert uses == WITH_FALLBACK


@pytest.mark.parametrize(
    "source",
    ["fd = os.pidfd_open(1)", "from os import close, eventfd", "from os import (\n  MFD_CLOEXEC)"],
)
def test_a_direct_use_is_found(source: str) -> None:
    assert USE.search(source)
