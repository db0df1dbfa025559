"""Runs calls and log entries on the state machine, and measures their cost, the node's lag and any divergence."""
