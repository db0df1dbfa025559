"""Runs long reads, writes and replies in slices, so that the event loop keeps serving."""
