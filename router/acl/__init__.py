"""Users and what they may do. The router owns them; other processes follow.

    catalog   the commands that rules can name, with their categories
    rules     one user: rules applied, and described as ACL LIST does
    users     all users, their files, and what the other processes are told of them
    log       ACL LOG

Every process has the compiled form of it (sessions/acl/accounts, sessions/acl/permissions), in
which it looks up each command of a client who may not do everything. All but `Acl` (users) is pure:
no I/O.
"""
