"""The errors of elections, which a server without a group can catch without importing them."""


class Refused(Exception):
    """An election request was refused. The message is the error reply to the sentinel."""
