"""Runs this server as one of a sentinel group: its membership, and the shared configuration."""
