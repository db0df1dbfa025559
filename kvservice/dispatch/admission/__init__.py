"""Whether a command may run at all: its name, arguments and size, the user's rights, and the node's state."""
