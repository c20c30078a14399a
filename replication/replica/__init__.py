"""Implements the replica's side of the protocol: the handshake, and splitting what arrives.

router/worker/replica applies the result to the shards.
"""
