"""Subcommands that show a running server's state and stats."""
