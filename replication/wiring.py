"""Finds the callbacks that a node's assembly has forgotten to connect.

A part takes its callbacks as arguments where it can. Where two parts need each other, or a part also works alone, as a
state machine without clients does, the attribute starts as ``unconnected()`` and the other part assigns it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

_recordings: list[WeakKeyDictionary[object, str]] = []


def unconnected(meanwhile: Callable[..., Any] = lambda *_arguments: None) -> Callable[..., Any]:
    """Return a placeholder that calls ``meanwhile``, and that must be replaced before a process serves clients."""
    placeholder = partial(meanwhile)
    for places in _recordings:
        caller = sys._getframe(1)
        places[placeholder] = f"{caller.f_code.co_filename}:{caller.f_lineno}"
    return placeholder


def placeholders_of(build: Callable[[], object]) -> WeakKeyDictionary[object, str]:
    """Call ``build``, and return its placeholders with their source lines. Each disappears once nothing holds it."""
    _recordings.append(places := WeakKeyDictionary[object, str]())
    try:
        build()
    finally:
        _recordings.pop()
    return places
