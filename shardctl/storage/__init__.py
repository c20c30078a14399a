"""Subcommands that work on data files: export, import, backup, restore, recover and undo."""
