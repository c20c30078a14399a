"""Subcommands that configure, start, restart and upgrade servers."""
