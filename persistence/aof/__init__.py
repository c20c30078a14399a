"""The append-only file: writing, manifests, crash recovery and backups."""
