"""Autocomplete dictionaries and the FT.SUG* commands."""
