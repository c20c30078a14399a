"""Subcommands that decide where keys live: slots, shards and key groups."""
