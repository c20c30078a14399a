"""JSON documents and the JSON.* commands."""
