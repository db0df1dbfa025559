"""Import from Redis and export to it. This code runs in the command line, not in a node."""
