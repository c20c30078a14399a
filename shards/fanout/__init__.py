"""Forwards DEBUG subcommands from the client's process to the processes that must run them."""
