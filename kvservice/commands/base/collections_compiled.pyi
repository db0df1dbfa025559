"""Looks up a collection for the commands that are written in Cython. Python uses none of it."""
