"""Pods and containers listen on IPv4 and IPv6: a pod may have an address of either family."""

from __future__ import annotations

import pytest

from tests.harness.process import PLANES, ROOT
from tests.helm.charts import one


@pytest.mark.parametrize("plane", PLANES)
def test_helm_chart_and_docker_image_listen_on_ipv4_and_ipv6(plane: str) -> None:
    name = f"REDAN_{plane.upper()}_ADDR"
    (container,) = one("StatefulSet")["spec"]["template"]["spec"]["containers"]
    (address,) = [variable["value"] for variable in container["env"] if variable["name"] == name]
    assert address.startswith("[::]:")
    assert f"{name}={address}" in (ROOT / "Dockerfile").read_text()
