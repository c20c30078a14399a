"""In the guest: a full server whose data fits its memory limit only while it is compressed."""

from __future__ import annotations

from unittest import mock

from tests.kernel import scenarios, service
from tests.kernel.service import MIB, NOISE, OK, call, info

PAGE = NOISE[:12_400] + b"<td>a cell</td>\n" * 2350
MEGABYTES = 256


def run_compressed(scenario: str, *arguments: int) -> None:
    """Run one of the usual scenarios on a plain cache, with pages that compress to a quarter."""
    service.start(MEGABYTES, is_plain=True)
    assert call("CONFIG", "SET", "compress-strings", "yes") == OK
    with mock.patch.object(service, "PAGE", PAGE):
        getattr(scenarios, scenario)(True, *arguments)
    memory = info("memory")
    print({name: value for name, value in memory.items() if "compressed" in name})
    assert memory["used_memory_uncompressed"] > MEGABYTES * MIB, memory
