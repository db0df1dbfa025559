"""Keeps this node's search indexes up to date, and runs queries on them."""
