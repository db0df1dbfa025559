"""Generates the routes of docs/reference/http.md from the route table and the docstrings of its handlers."""

from __future__ import annotations

from typing import Final

from kvservice.http.api.routes import ROUTES

PERMISSIONS: Final = {
    "GET /v1/keys": "SCAN; also TYPE, PTTL, MEMORY USAGE, DBSIZE and the length commands for the details",
    "GET /v1/count": "SCAN",
    "GET /v1/key": "GET; or TYPE, plus that type's length command and its scan or range command; also HPTTL for the "
    "TTLs of fields",
    "PUT /v1/key": "SET",
    "DELETE /v1/key": "DEL",
    "PUT /v1/expiry": "PEXPIRE, PEXPIREAT or PERSIST",
    "GET /v1/survey": "SCAN; also MEMORY USAGE for the keys",
    "GET /v1/leases": "GET; for a lease's locks and keys, GET on all its keys",
    "POST /v1/command": "that command",
    "POST /v1/line": "that command",
    "POST /v1/transaction": "its commands, and the reads that its conditions need",
    "GET /v1/cluster": "INFO",
    "GET /v1/members": "INFO",
    "GET /v1/history": "INFO",
    "GET /v1/figures": "INFO",
    "GET /v1/activity": "SLOWLOG GET, CLIENT LIST",
    "GET /v1/backups": "LASTSAVE",
    "GET /v1/snapshots": "LASTSAVE",
    "POST /v1/snapshots": "BGSAVE",
    "GET /v1/whoami": "any user",
}
"""Every route needs an entry. Handlers do not declare the commands that they run."""


def parts() -> dict[str, str]:
    """Return the table of routes."""
    table = "| route | purpose | parameters and fields | required permission |\n|---|---|---|---|\n"
    for route in ROUTES:
        name = f"{route.method} {route.path}"
        inputs = [route.types[part] for part in ("query", "body") if part in route.types]
        fields = ", ".join(f"`{field}`" for struct in inputs for field in struct.__struct_encode_fields__)
        summary = (route.handler.__doc__ or "").splitlines()[0]
        table += f"| `{name}` | {summary} | {fields} | {PERMISSIONS[name]} |\n"
    return {"routes": table}
