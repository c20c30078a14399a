"""The `primary-port` listener: a primary serves its clients, and a replica relays them there."""
