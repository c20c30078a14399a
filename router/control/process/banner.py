"""Logs the startup banner: version, warnings, logo and listening addresses."""

from __future__ import annotations

import logging
import os
import socket
import sys
from typing import Final

from actors.ipc.listening import Listener
from protocol.version import REDIS_VERSION, SHARDIS_VERSION
from router.common import log
from router.common.listeners import describe
from router.common.log import logger
from router.common.system import LOGGED_ELSEWHERE, warnings
from router.config import Config
from router.config.sizing import memory_cap_notice

LOGO: Final = r"""
         __
   _____/ /_
  / ___/ __ \    {version} (Redis {redis}), 64 bit
 (__  ) / / /
/____/_/ /_/     Running in {mode} mode
   ardis         Port: {port}
                 PID: {pid}

"""


def log_startup(config: Config) -> None:
    """Log the version, and warnings about the configuration and the system."""
    logger.info("oO0OoO0OoO0Oo shardis is starting oO0OoO0OoO0Oo")
    logger.info(
        "shardis version=%s, Redis version=%s, bits=64, pid=%d, just started",
        SHARDIS_VERSION,
        REDIS_VERSION,
        os.getpid(),
    )
    for remark in config.remarks:
        logger.warning("%s", remark)
    if config.file or len(sys.argv) > 1:
        logger.info("Configuration loaded")
    else:
        logger.warning(
            "Warning: no config file specified, using the defaults. To specify one, run %s "
            "/path/to/shardis.conf",
            sys.argv[0],
        )
    for name, problem in warnings(config.values):
        if name not in LOGGED_ELSEWHERE:
            logger.warning("WARNING %s (ignore-warnings %s)", problem, name)
    if notice := memory_cap_notice(config):
        logger.info("%s", notice)
    for name in config.accepted:
        logger.warning("%s is accepted, but has no effect in this version", name)


def show_logo(config: Config, handler: log.LineHandler) -> None:
    """Print the logo on a terminal or with always-show-logo; otherwise log one line."""
    mode = "cluster" if config.values.get("cluster-enabled") else "standalone"
    port = config["port"] or config.values.get("tls-port", 0)
    watched = not config["syslog-enabled"] and not config["logfile"] and os.isatty(1)
    if not (config["always-show-logo"] or watched):
        logger.info("Running mode=%s, port=%d.", mode, port)
    elif logger.isEnabledFor(logging.INFO):
        versions = {"version": SHARDIS_VERSION, "redis": REDIS_VERSION}
        handler.write(LOGO.format(**versions, mode=mode, port=port, pid=os.getpid()))


def say_ready(listeners: list[Listener], shards: int, workers: int) -> None:
    endpoints = [describe(listener) for listener in listeners]
    for kind in dict.fromkeys(one.kind for one in listeners):
        logger.info("Ready to accept connections %s", kind)
    first = listeners[0]
    if first.family == socket.AF_UNIX:
        how = f"redis-cli -s {endpoints[0]}"
    else:
        host, port = first.getsockname()[:2]
        reach = "" if host in ("127.0.0.1", "0.0.0.0", "::") else f"-h {host} "
        how = f"redis-cli {reach}-p {port}" + " --tls" * (first.kind == "tls")
    logger.info(
        "%d shard%s and %d I/O worker%s listening on %s; connect with: %s",
        shards,
        "s" * (shards != 1),
        workers,
        "s" * (workers != 1),
        ", ".join(endpoints),
        how,
    )
