"""The JSON.* commands."""
