"""A Hypothesis strategy for text that avoids building the table of all Unicode characters.

`st.text()` builds that table first, which takes 5 s in each test process of the first run in a new checkout.
"""

from __future__ import annotations

from typing import Final

from hypothesis import strategies as st

# ASCII has its own range, so that it is drawn often. Surrogates are excluded: UTF-8 cannot encode them.
CHARACTERS: Final = (st.integers(0, 0x7F) | st.integers(0x80, 0xD7FF) | st.integers(0xE000, 0x10FFFF)).map(chr)


def texts(size_max: int) -> st.SearchStrategy[str]:
    """Return a strategy for texts of at most the given length."""
    return st.lists(CHARACTERS, max_size=size_max).map("".join)
