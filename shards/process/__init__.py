"""The shard process: start-up, the event loop, the control link and stats."""
