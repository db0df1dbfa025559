"""JSON documents: their text, the paths into them, and the limits on both."""
