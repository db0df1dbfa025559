"""The path of a command: connections takes it, dispatcher chooses its way, router batches it, and execution runs it."""
