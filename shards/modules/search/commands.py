"""The FT.* commands."""
