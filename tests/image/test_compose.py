"""Docker Compose accepts compose.yaml, and its three nodes and its Prometheus work."""

from __future__ import annotations

import http.client
import json
import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest
import redis
import yaml

from kvservice.settings.config import Config
from kvservice.settings.sources import load_config
from tests.harness.links import NamespaceLinks, has_namespaces, inside
from tests.helm.charts import program
from tests.image.composed import DEPLOY, FILES, PASSWORD, ComposedNode, composed, nodes, read
from tests.image.containers import WAIT_SECONDS_MAX, Container, built_image, redis_cli, wait_until
from tests.image.sources import ROOT

# Containers can start slowly on a busy machine.
pytestmark = pytest.mark.timeout(600)
SCRAPES: Final = DEPLOY / "compose" / "prometheus.yml"
OVERLAYS: Final = ("compose/tls.yaml", "compose/users.yaml")
ADMIN_PORT: Final = 7402
POLL_SECONDS: Final = 0.1


@pytest.fixture
def links() -> Iterator[NamespaceLinks]:
    built_image()
    if not has_namespaces():
        pytest.skip("containers on a network of their own need network namespaces")
    with NamespaceLinks([*nodes(), "client"]) as made:
        yield made


def write_hosts(folder: Path, links: NamespaceLinks) -> Path:
    hosts = folder / "hosts"
    hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{links.address(name)} {name}\n" for name in nodes()))
    return hosts


def mounted_in_prometheus(folder: Path, *overlays: str) -> Path:
    """Copy the files mounted in the Prometheus container into one folder, and return the path of its configuration."""
    for volume in composed(*overlays)["services"]["prometheus"]["volumes"]:
        target = Path(volume["target"])
        if volume["type"] == "bind":
            assert target.parent == Path("/etc/prometheus")
            source = Path(volume["source"])
            made = folder / source.relative_to(DEPLOY) if source.is_relative_to(DEPLOY) else source
            (folder / target.name).write_bytes((made if made.exists() else source).read_bytes())
    return folder / "prometheus.yml"


@pytest.mark.parametrize("variable", FILES)
def test_docker_compose_refuses_to_start_without_its_secrets(variable: str) -> None:
    code, text = read(**{name: path for name, path in FILES.items() if name != variable})
    assert code == 1
    assert f"required variable {variable} is missing a value: name a file" in text


def test_compose_nodes_differ_only_in_name_ports_and_volume() -> None:
    assert len(nodes()) == 3
    volumes, ports, rest = set(), [], set()
    for name, service in nodes().items():
        left: dict[str, Any] = {**service, "environment": dict(service["environment"])}
        assert left["environment"].pop("REDAN_NAME") == name
        (volume,) = left.pop("volumes")
        assert volume["target"] == "/data"
        volumes.add(volume["source"])
        cluster_port = left["environment"].pop("REDAN_CLUSTER_ADDR")
        assert {port["target"] for port in service["ports"]} == {6379, int(cluster_port), 7400, ADMIN_PORT}
        ports += left.pop("ports")
        rest.add(json.dumps(left, sort_keys=True))
    assert len(volumes) == 3
    assert len(rest) == 1
    assert len({port["published"] for port in ports}) == len(ports)
    assert {port["host_ip"] for port in ports} == {"127.0.0.1"}


@pytest.mark.parametrize(("overlays", "variable"), [((), "REDAN_CLUSTER_ADDR"), (OVERLAYS, "REDAN_CLUSTER_TLS_ADDR")])
def test_compose_publishes_cluster_ports_under_the_addresses_that_nodes_report(
    overlays: tuple[str, ...], variable: str
) -> None:
    assert f"127.0.0.1 {' '.join(nodes())}\n" in (DEPLOY / "compose.yaml").read_text()
    for name in nodes():
        service = composed(*overlays)["services"][name]
        port = service["environment"][variable].rpartition(":")[2]
        assert (port, int(port)) in {(each["published"], each["target"]) for each in service["ports"]}


def test_compose_node_settings_are_valid_and_list_all_members() -> None:
    for service in nodes().values():
        told = {name: value for name, value in service["environment"].items() if name not in FILES}
        assert [member.name for member in load_config({}, told).config.initial_cluster] == list(nodes())


def test_compose_services_run_read_only_without_capabilities() -> None:
    for service in composed()["services"].values():
        assert service["read_only"] is True
        assert service["cap_drop"] == ["ALL"]
        assert service["security_opt"] == ["no-new-privileges:true"]


def test_compose_stop_grace_period_exceeds_node_shutdown_timeout() -> None:
    for service in nodes().values():
        grace = service["stop_grace_period"]
        told = service["environment"].get("REDAN_SHUTDOWN_TIMEOUT_SECONDS", Config().shutdown_timeout_seconds)
        assert re.fullmatch(r"\d+m0s", grace)
        assert 60 * int(grace.removesuffix("m0s")) >= 45 + int(told)


def test_compose_prometheus_config_lists_every_node_and_loads_alert_rules(tmp_path: Path) -> None:
    settings = mounted_in_prometheus(tmp_path)
    ended = subprocess.run(
        [program("promtool"), "check", "config", settings], capture_output=True, text=True, timeout=60, check=False
    )
    assert ended.returncode == 0, ended.stderr
    assert re.search(r"SUCCESS: [1-9]\d* rules found", ended.stdout), ended.stdout
    (job,) = yaml.safe_load(SCRAPES.read_text())["scrape_configs"]
    assert job["static_configs"][0]["targets"] == [f"{name}:{ADMIN_PORT}" for name in nodes()]


def test_compose_prometheus_provides_every_label_used_by_alerts() -> None:
    (job,) = yaml.safe_load(SCRAPES.read_text())["scrape_configs"]
    named = set(re.findall(r"\$labels\.(\w+)", (ROOT / "helm" / "redan" / "files" / "alerts.yaml").read_text()))
    given = {"job", "peer", *job["static_configs"][0]["labels"]}
    assert named <= given | {rule["target_label"] for rule in job["relabel_configs"]}


def fetched(namespace: str, host: str, port: int, path: str) -> str:
    """Return the body of an HTTP response in a network namespace, or "" if the server is not reachable."""
    with inside(namespace):
        connection = http.client.HTTPConnection(host, port, timeout=10)
        try:
            connection.request("GET", path)
            return connection.getresponse().read().decode()
        except OSError:
            return ""
        finally:
            connection.close()


def asked(namespace: str, path: str) -> Any:
    """Return the data from the Prometheus API in a network namespace, or None if it does not respond yet."""
    try:
        return json.loads(fetched(namespace, "127.0.0.1", 9090, path))["data"]
    except ValueError:
        return None


def leads(namespace: str, address: str) -> bool:
    return "\nredan_raft_is_leader 1.0\n" in fetched(namespace, address, ADMIN_PORT, "/metrics")


def test_compose_cluster_keeps_serving_after_leader_stops(tmp_path: Path, links: NamespaceLinks) -> None:
    write_hosts(tmp_path, links)
    # The long election timeout prevents an election on a slow machine between finding the leader and stopping it.
    # The proxy variable, which Docker passes to its containers, points to a proxy that does not respond.
    told = {"REDAN_ELECTION_TIMEOUT_MS": "5000", "http_proxy": "http://127.0.0.1:9"}
    found = {name: ComposedNode(tmp_path, name, links, **told) for name in nodes()}
    client = links.namespace("client")

    def ask(name: str, *words: str) -> str:
        return redis_cli(client, found[name].address, *words, password=PASSWORD)

    def is_set(name: str) -> bool:
        return ask(name, "SET", "k", "v2") == "OK"

    with ExitStack() as stack:
        running: dict[str, Container] = {name: stack.enter_context(node.container()) for name, node in found.items()}
        for name, container in running.items():
            wait_until(container, partial(found[name].is_healthy, container))
        first, *others = found
        assert "cluster_enabled:0" in ask(first, "INFO", "cluster")
        cluster_ports = {name: int(service["environment"]["REDAN_CLUSTER_ADDR"]) for name, service in nodes().items()}

        def place_of(reported: tuple[str, int]) -> tuple[str, int]:
            assert reported in cluster_ports.items()
            return found[reported[0]].address, reported[1]

        with inside(client):
            seed = place_of((first, cluster_ports[first]))
            with redis.RedisCluster(*seed, password=PASSWORD, address_remap=place_of) as cluster:
                assert cluster.set("k", "v1")
        assert [ask(name, "GET", "k") for name in others] == ["v1", "v1"]
        ctl_status = ("redan", "ctl", "status", "--password-file", "/run/secrets/password")
        wait_until(running[first], lambda: running[first].execute(*ctl_status).returncode == 0)
        (leader,) = [name for name in found if leads(client, found[name].address)]
        assert running[leader].stop("TERM", found[leader].grace_seconds) == 0
        assert "leadership_handed_over" in running[leader].events()
        survivors = [name for name in found if name != leader]
        for name in survivors:
            wait_until(running[name], partial(is_set, name))
        back = stack.enter_context(found[leader].container())
        wait_until(back, lambda: found[leader].is_healthy(back))
        assert ask(leader, "GET", "k") == "v2"


def prepare_as_the_overlays_say(folder: Path) -> None:
    for overlay in OVERLAYS:
        (command,) = re.findall(r"^#   (mkdir .*)", (DEPLOY / overlay).read_text().replace("\\\n#", ""), re.MULTILINE)
        subprocess.run(["sh", "-c", command], cwd=folder, check=True, capture_output=True, timeout=60, umask=0o022)
    os.chown(folder / "redan-tls" / "tls.key", 10001, -1)


def assert_tls_and_users_hold(folder: Path, client: str, node: ComposedNode, container: Container) -> None:
    def as_shop(*words: str) -> str:
        tls = ("-p", "6380", "--tls", "--cacert", str(folder / "ca.crt"), "--user", "shop")
        return redis_cli(client, node.address, *tls, *words, password="PASSWORD")

    wait_until(container, partial(node.is_healthy, container))
    wait_until(container, lambda: as_shop("SET", "shop:cart", "full") == "OK")
    assert "NOPERM" in as_shop("GET", "other")
    assert fetched(client, node.address, ADMIN_PORT, "/livez") == ""
    ctl_status = ("redan", "ctl", "status", "--password-file", "/run/secrets/password")
    wait_until(container, lambda: container.execute(*ctl_status).returncode == 0)
    service = composed(*OVERLAYS)["services"][node.name]
    cluster_port = service["environment"]["REDAN_CLUSTER_TLS_ADDR"].rpartition(":")[2]
    assert {port["target"] for port in service["ports"]} == {6380, int(cluster_port), 7443, 7444}
    assert as_shop("-p", cluster_port, "CLUSTER", "SLOTS").count(f"{node.name}\n{cluster_port}\n") == 1
    assert "Connection refused" in redis_cli(client, node.address, "-p", "6390", "PING")


@pytest.mark.parametrize(("overlays", "port"), [((), ADMIN_PORT), (OVERLAYS, 7444)], ids=["plain", "tls and users"])
def test_compose_prometheus_scrapes_all_running_nodes(
    tmp_path: Path, links: NamespaceLinks, overlays: tuple[str, ...], port: int
) -> None:
    hosts = write_hosts(tmp_path, links)
    prepare_as_the_overlays_say(tmp_path)
    settings = mounted_in_prometheus(tmp_path, *overlays)
    settings.write_text(settings.read_text().replace("scrape_interval: 15s", "scrape_interval: 1s"))
    client = links.namespace("client")
    enter = 'mount --bind "$0" /etc/hosts && exec "$@"'
    options = [f"--config.file={settings}", f"--storage.tsdb.path={tmp_path / 'tsdb'}"]
    with ExitStack() as stack:
        for name in nodes():
            node = ComposedNode(tmp_path, name, links, *overlays)
            container = stack.enter_context(node.container())
        if overlays:
            assert_tls_and_users_hold(tmp_path, client, node, container)
        with inside(client), (tmp_path / "prometheus.log").open("wb") as log:
            prometheus = subprocess.Popen(
                ["unshare", "--mount", "sh", "-c", enter, hosts, program("prometheus"), *options],
                stdout=log,
                stderr=log,
            )
        stack.callback(prometheus.wait, WAIT_SECONDS_MAX)
        stack.callback(prometheus.kill)
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            answer = asked(client, "/api/v1/query?query=sum(redan_raft_has_leader)")
            if answer and answer["result"] and answer["result"][0]["value"][1] == "3":
                break
            assert time.monotonic() < deadline, (tmp_path / "prometheus.log").read_text()
            time.sleep(POLL_SECONDS)
        targets = asked(client, "/api/v1/targets")["activeTargets"]
        assert {target["labels"]["instance"] for target in targets} == {f"{name}:{port}" for name in nodes()}
        assert {target["labels"]["pod"] for target in targets} == set(nodes())
        groups = asked(client, "/api/v1/rules")["groups"]
        assert {rule["name"] for group in groups for rule in group["rules"]} >= {"RedanNoLeader", "RedanQuorumAtRisk"}
