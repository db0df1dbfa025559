"""How a read is made current: by a ReadIndex round, under a lease, or not at all."""
