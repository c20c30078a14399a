"""Gives Python command handlers access to stored lists, sets and other collections.

Each type has a view class. For example, `ListView.open(ctx, key)` returns a view of a list. A
missing key looks like an empty collection. Adding the first element creates the key, and removing
the last one deletes it.

A view looks its key up on every call, so it never holds a pointer that a write could invalidate.
"""
