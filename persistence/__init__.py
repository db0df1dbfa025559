"""The storage layer: write-ahead log, snapshots and data directory. It treats all content as opaque bytes."""
