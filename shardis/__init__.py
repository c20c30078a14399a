"""A multi-process, Redis-compatible server that can be started from Python.

    with shardis.Server() as server:
        client = redis.Redis(port=server.port)

`python -m shardis` is the command shardis-server. Importing this package starts nothing and imports
nothing of the server, whose modules only its own processes can import.
"""

from typing import TYPE_CHECKING

from shardis.server import Directive, Server, ServerError

if TYPE_CHECKING:
    __version__: str

__all__ = ["Directive", "Server", "ServerError", "__version__"]


def __getattr__(name: str) -> str:
    if name == "__version__":
        from runpy import run_path

        from shardis.entry import modules_folder

        version = run_path(str(modules_folder() / "protocol" / "version.py"))["SHARDIS_VERSION"]
        assert isinstance(version, str)
        return version
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
