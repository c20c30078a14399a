"""Subcommands that work on data files: export, import, backup and restore."""
