"""The fields of a Context that both commands and the compiled loops around them use."""

class CallState:
    """The base class of Context. All fields start at 0."""

    hits: int
    """Successful key look-ups of read commands since the last CONFIG RESETSTAT (local, not part of the state)."""
    misses: int
    protocol: int
    """2 or 3 while a batch runs a read whose reply it sends as it is. That reply may then be RESP already."""
