"""Removes expired keys, fields and leases, in the log or beside it."""
