"""Listening sockets: binding their addresses, and dividing the file descriptors among connections."""
