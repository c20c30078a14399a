"""Runs shardctl as `python -m shardctl`, the source tree's equivalent of the installed command."""

from shardctl.main import main

main(prog_name="shardctl")
