"""Cleanup that the leader proposes: after dead nodes, abandoned imports, and a log whose time is ahead."""
