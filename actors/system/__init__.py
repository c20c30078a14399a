"""Operating system facilities: cgroups, descriptors, threads, scheduling, crash reports."""
