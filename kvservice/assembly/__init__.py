"""Builds the parts of a node and connects them. Only the owner of a node may import this package.

Every other class gets the parts that it uses in its constructor.
"""
