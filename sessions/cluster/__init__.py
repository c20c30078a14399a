"""The cluster topology as clients see it, and connections to the targets of MIGRATE."""
