"""Access control as each process enforces it: users, permissions and the ACL log."""
