"""Columns of values, and native loops over them. Workers use these too, so they avoid NumPy."""
