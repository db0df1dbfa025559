"""Runs Lua scripts and functions on the leader, and puts their writes into the log."""
