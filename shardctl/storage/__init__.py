"""Subcommands that work on data files: export, import and recover."""
