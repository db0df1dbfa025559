"""Hides the containers of the keyspace from the garbage collector."""

from typing import TypeVar

_Container = TypeVar("_Container")

def untracked(container: _Container, /) -> _Container:
    """Return a container, which the garbage collector no longer visits. In a reference cycle it would leak."""
