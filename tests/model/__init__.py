"""Plain-Python reference models for checking the Cython modules and command handlers."""
