"""Forwards DEBUG from the process that holds the client's connection to those that run it."""
