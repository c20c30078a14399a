"""Runs batches of commands from workers or the AOF, and sends the replies."""
