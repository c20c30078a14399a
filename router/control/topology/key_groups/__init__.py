"""Chooses and changes the rules that put keys with a common prefix in one slot."""
