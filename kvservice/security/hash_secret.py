"""The secret with which this process hashes keys. Python's own is known to everyone if PYTHONHASHSEED is set."""

import secrets
from typing import Final

HASH_SECRET: Final = secrets.randbits(64)
