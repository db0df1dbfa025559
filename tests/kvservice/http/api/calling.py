"""HTTP clients of a node's admin port."""

import httpx

from tests.harness.process import TIMEOUT_S, NodeProcess


def url_of(node: NodeProcess) -> str:
    return "http://{}:{}".format(*node.addresses["admin"])


def http_of(node: NodeProcess) -> httpx.Client:
    # Without TLS there is nothing to verify, and loading the authorities takes longer than most of these tests.
    return httpx.Client(base_url=url_of(node), timeout=TIMEOUT_S, trust_env=False, verify=False)


def command(http: httpx.Client, *args, **options) -> httpx.Response:
    return http.post("/v1/command", json={"command": args}, **options)


def refusal(response: httpx.Response, applied: str = "no") -> tuple[int, str]:
    """Return the status and the code of an error."""
    error = response.json()["error"]
    assert error["applied"] == applied
    return response.status_code, error["code"]
