"""The seeded check that a full server stays within its memory limit."""
