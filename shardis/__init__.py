"""A multi-process, Redis-compatible server that can be started from Python.

    with shardis.Server() as server:
        client = redis.Redis(port=server.port)

`python -m shardis` runs shardis-server. Importing this package starts nothing and loads none of the
server's modules, which are imported only in the server's own processes.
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
