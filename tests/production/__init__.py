"""Soak tests at production size, with default settings and no shrunk threshold."""
