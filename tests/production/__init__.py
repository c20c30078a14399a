"""Soak tests at production size, with default settings and default internal thresholds."""
