"""The keyspace: databases, expiry, eviction and memory accounting. Single-threaded, and without I/O."""
