"""`primary-port`: served by a primary, and relayed to it by a replica."""
