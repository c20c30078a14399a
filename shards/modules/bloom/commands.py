"""The BF.* commands."""
