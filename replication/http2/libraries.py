"""Decides whether HTTP/2 is served by the compiled modules or by grpc.aio.

Two modules are built only where nghttp2 and OpenSSL are installed: replication.http2.compiled for peers, and
kvservice.grpc.front for clients. The first needs both libraries, so it decides for both. All other compiled modules are
required.

Leaves to the caller: importing either module only if ``HAS_HTTP2``.
"""

from importlib import import_module
from typing import Final


def _load_problem() -> str:
    try:
        import_module("replication.http2.compiled")
    except ModuleNotFoundError:
        return "Redan was built without nghttp2 or OpenSSL"
    except ImportError as error:
        return str(error)
    return ""


PROBLEM: Final = _load_problem()
"""Why grpc.aio has to serve; empty if it does not."""
HAS_HTTP2: Final = not PROBLEM
REMEDY: Final = "install libnghttp2-dev and libssl-dev (as Debian names them), and then install Redan again"
