"""Hides the containers of the keyspace from the garbage collector."""

def untracked[Container](container: Container, /) -> Container:
    """Return a container, which the garbage collector no longer visits. In a reference cycle it would leak."""
