"""Secondary indexes and the FT.* commands."""
