"""Enforces access control in each process: users, permissions and the ACL log."""
