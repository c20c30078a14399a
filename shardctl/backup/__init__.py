"""Implements `shardctl backup` and `restore`, and loads a backup for `shardctl undo`."""
