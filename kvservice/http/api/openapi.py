"""The OpenAPI document, generated from the route table and from the types that decode and encode the requests.

Reference: OpenAPI 3.1.
"""

from __future__ import annotations

from functools import cache
from inspect import getdoc
from typing import Any, Final

import msgspec

from kvservice.http.api.decoding import (
    ARGUMENTS_MAX,
    IDEMPOTENCY_KEY,
    IDEMPOTENCY_KEY_FORM,
    REQUEST_AGE,
    REQUEST_AGE_FORM,
)
from kvservice.http.api.errors import Failure
from kvservice.http.api.routes import ROUTES, Route

DESCRIPTION: Final = (
    'Every node serves every route. Keys and values are JSON strings if they are UTF-8, and {"base64": "…"} if not. '
    "An error says whether the write was applied: no, or unknown."
)
ERRORS: Final = {
    400: "The request or its command is invalid: ERR, WRONGTYPE and other Redis errors.",
    401: "NOAUTH, WRONGPASS: the password is missing or wrong.",
    403: "NOPERM: the user lacks permission. DENIED: remote clients need a password. WRONG_ORIGIN.",
    404: "NO_SUCH_KEY, NOGROUP, NOSCRIPT.",
    409: "CHANGED: the digest or version does not match. EXISTS, BUSYKEY, BUSYGROUP, NOT_CONFIRMED.",
    413: f"TOO_LARGE: the body is too long for value_bytes_max, or has more than {ARGUMENTS_MAX} arguments.",
    415: "NOT_JSON: the body is not declared as application/json.",
    421: "WRONG_HOST: the Host header is neither an IP address nor a name in admin_hosts.",
    503: "CLUSTERDOWN, LOADING, TRYAGAIN, BUSY: nothing was applied. You can retry.",
    504: (
        f"UNKNOWN: the write may have been applied. Retry with the same Idempotency-Key, and with {REQUEST_AGE}. "
        "REQUEST_ID_EXPIRED: the same, but do not retry."
    ),
    507: "OOM: maxmemory is reached, or the disks are full.",
}
SECURITY_SCHEMES: Final = {
    "basic": {"type": "http", "scheme": "basic", "description": "A user and its password."},
    "bearer": {"type": "http", "scheme": "bearer", "description": "The password of the default user."},
}
IDEMPOTENCY_PARAMETER: Final = {
    "name": IDEMPOTENCY_KEY,
    "in": "header",
    "description": "A unique id, such as a UUID. The write runs once, and a retry on any node gets the first response.",
    "schema": {"type": "string", "pattern": IDEMPOTENCY_KEY_FORM.pattern},
}
AGE_PARAMETER: Final = {
    "name": REQUEST_AGE,
    "in": "header",
    "description": "Only in a retry: the milliseconds since the first attempt was sent.",
    "schema": {"type": "string", "pattern": REQUEST_AGE_FORM.pattern},
}


@cache
def document() -> bytes:
    """Return the document as JSON."""
    types = [Failure, *(route.types[part] for route in ROUTES for part in ("body", "return") if part in route.types)]
    references, schemas = msgspec.json.schema_components(types, ref_template="#/components/schemas/{name}")
    schema_of = dict(zip(types, references, strict=True))
    paths: dict[str, dict[str, object]] = {}
    for route in ROUTES:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schema_of)
    failure = _content(schema_of[Failure])
    errors = {f"Error{status}": {"description": text, **failure} for status, text in ERRORS.items()}
    return msgspec.json.encode(
        {
            "openapi": "3.1.0",
            "info": {"title": "Redan HTTP API", "version": "1", "description": DESCRIPTION},
            "paths": paths,
            "components": {"schemas": schemas, "responses": errors, "securitySchemes": SECURITY_SCHEMES},
        }
    )


def _operation(route: Route, schema_of: dict[Any, dict[str, Any]]) -> dict[str, object]:
    summary, _, description = (getdoc(route.handler) or "").partition("\n\n")
    errors = {str(status): {"$ref": f"#/components/responses/Error{status}"} for status in _error_statuses(route)}
    success = {"description": "Success.", **_content(schema_of[route.types["return"]])}
    operation: dict[str, object] = {
        "operationId": route.handler.__name__,
        "tags": [route.tag],
        "summary": summary.removesuffix("."),
        "description": description,
        "security": [{name: []} for name in SECURITY_SCHEMES],
        "parameters": [
            *_query_parameters(route),
            *([IDEMPOTENCY_PARAMETER, AGE_PARAMETER] if route.writes_keys else []),
        ],
        "responses": {str(route.status): success, **errors},
    }
    if route.has_body:
        schema = schema_of.get(route.types.get("body"), {"type": "object", "additionalProperties": False})
        operation["requestBody"] = {"required": True, **_content(schema, example=route.example)}
    return operation


def _query_parameters(route: Route) -> list[dict[str, object]]:
    if "query" not in route.types:
        return []
    [query] = msgspec.json.schema(route.types["query"])["$defs"].values()
    return [
        {
            "name": name,
            "in": "query",
            "required": name in query["required"],
            "description": schema.pop("description"),
            "schema": schema,
        }
        for name, schema in query["properties"].items()
    ]


def _error_statuses(route: Route) -> list[int]:
    statuses = [400, 401, 403, 421, 503, 504]
    if route.has_body:
        statuses += [413, 415]
    if route.writes_keys:
        statuses += [404, 409, 507]
    elif route.path == "/v1/key":
        statuses.append(404)
    return sorted(statuses)


def _content(schema: dict[str, Any], **more: object) -> dict[str, object]:
    return {"content": {"application/json": {"schema": schema, **more}}}
