"""Manages ACL users and their permissions.

The router owns the users, and sends each change to the other processes. Those keep a compiled copy
(sessions/acl), against which they check their clients' commands.

    catalog   the commands that rules can name, with their categories
    rules     applies rules to one user, and describes the user as ACL LIST does
    users     all users, their files, and the updates for other processes; only this does I/O
    log       ACL LOG
"""
