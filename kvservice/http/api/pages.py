"""Serves the static files of the console and of /docs, and the plain-text index that curl gets at `/`.

Guarantees: only files directly in http/api/static are served. They contain no data, so they need no access check.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import aiofiles
from starlette.responses import PlainTextResponse, Response

from kvservice.http.api.openapi import document
from kvservice.http.api.request import Request

FOLDER: Final = Path(__file__).with_name("static")
PAGES: Final = {"/": "index.html", "/docs": "index.html"}
ASSET: Final = re.compile(r"/static/([a-z-]{1,40}\.(?:css|js|svg))")
MEDIA_TYPES: Final = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
INDEX: Final = """\
Redan admin plane
  /livez         liveness: the event loop is responsive
  /startupz      startup: the data is loaded
  /readyz        readiness: the node can serve clients
  /metrics       metrics for Prometheus
  /v1/cluster    health of the cluster
  /v1/keys       keys with their types
  /openapi.json  all routes of the HTTP API
In a browser, this address is the console, and /docs lets you try the API.
"""


async def page_for(request: Request) -> Response | None:
    """Return the page or file at the request's path, or None if there is none."""
    path = request.scope["path"]
    if path == "/openapi.json":
        return Response(document(), media_type="application/json")
    if path == "/" and "text/html" not in request.headers.get("accept", ""):
        return PlainTextResponse(INDEX)
    name = asset[1] if (asset := ASSET.fullmatch(path)) else PAGES.get(path)
    if name is None:
        return None
    try:
        async with aiofiles.open(FOLDER / name, "rb") as file:
            return Response(await file.read(), media_type=MEDIA_TYPES[Path(name).suffix])
    except FileNotFoundError:
        return None
