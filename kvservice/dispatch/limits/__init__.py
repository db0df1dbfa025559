"""Everything that slows or refuses input for lack of room or time: memory, disks, lagging nodes and indexes."""
