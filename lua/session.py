"""Provides a fake client for commands that need one in a script: PING, SELECT, TIME, COMMAND."""

from __future__ import annotations

from typing import Any

from protocol.commands import CommandTable


class ScriptSession:
    """The fake client of a script.

    Changes to its selected database and RESP version last only until the script ends.
    """

    renames = None
    subscribes = False

    def __init__(self, table: CommandTable, databases: int, settings: Any) -> None:
        self.table = table
        self.databases = databases
        self.settings = settings
        self.database = 0
        self.resp = 2
        self.now_us = 0  # what TIME reports
        self.cluster: Any = None  # a sessions.cluster.cluster.Cluster, on a shard port
        self.local_address = self.transport = ""
        self.server_cluster: Any = None  # the Cluster to use if the whole server is a cluster node

    def come_by(self, client: Any) -> None:
        """Copy the cluster view, local address and transport of the client that runs a script.

        `client` is None if the client is connected to another process. Only the cluster view is
        then set, to `self.server_cluster`.
        """
        self.cluster = self.server_cluster if client is None else client.cluster
        if client is not None:
            self.local_address, self.transport = client.local_address, client.transport

    def ask(self) -> None:
        """Ignore ASKING: the keys that a script may access are fixed when it starts."""
