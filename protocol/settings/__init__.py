"""Parses and interprets the settings that several kinds of process must agree on."""
