"""Memory primitives: allocation with usage counters, reference-counted blobs, a seeded hash."""
