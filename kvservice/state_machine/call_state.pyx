"""The fields of a Context that both commands and the compiled loops around them use.

They are apart from Context because a .pyx file never cimports a .py file, which could then not run from source.
"""


cdef class CallState:
    """The base class of Context."""
