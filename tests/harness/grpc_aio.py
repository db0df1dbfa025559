"""Starts nodes as if Redan had been built without nghttp2 and OpenSSL, so that grpc.aio serves clients and peers."""

import os
from pathlib import Path
from typing import Final

_FOLDER: Final = Path(__file__).with_name("without_http2")
ON_GRPC_AIO: Final = {"PYTHONPATH": os.pathsep.join(filter(None, (str(_FOLDER), os.environ.get("PYTHONPATH"))))}
"""The environment variables of such a node."""
