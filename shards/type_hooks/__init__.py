"""The hooks of Redis's six core types, one file each. They are imported through the registry."""
