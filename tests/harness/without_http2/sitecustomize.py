"""Makes the modules that need nghttp2 and OpenSSL look as if they were not built. See tests/harness/grpc_aio.py."""

import sys

sys.modules.update({"kvservice.grpc.front": None, "replication.http2.compiled": None})
