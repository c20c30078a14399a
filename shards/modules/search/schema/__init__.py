"""Represents and parses search index definitions.

These modules need none of the search engine's libraries, so any process may import them.
"""
