"""The image contains only what is needed at run time, and works when Docker or the Helm chart starts it."""

from __future__ import annotations

import os
import stat
import threading
import tomllib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

import pytest
import redis

from tests.harness.links import NamespaceLinks, has_namespaces, inside
from tests.helm.charts import NAMESPACE, RELEASE
from tests.image.containers import Container, Mount, Security, answers, built_image, redis_cli, wait_until
from tests.image.pods import PASSWORD, Pod
from tests.image.sources import ROOT
from tests.security.recipes import docker_runs

# Containers can start slowly on a busy machine.
pytestmark = pytest.mark.timeout(600)
USER: Final = 10001
PACKAGES: Final = ("kvservice", "persistence", "replication")
POD: Final = f"{RELEASE}-redan-0"
TOOLS_OF_BUILDS: Final = ("cc", "gcc", "g++", "c++", "clang", "make", "ld", "as", "pip", "pip3", "git", "curl", "wget")
SECRET: Final = "correct-horse-battery-staple"
DOCKER_STOP_SECONDS: Final = 60.0
BEHIND_A_PROXY: Final = {"http_proxy": "http://127.0.0.1:9", "https_proxy": "http://127.0.0.1:9"}
"""The variables that Docker sets in containers on a machine behind a proxy. Nothing listens at this address."""


@pytest.fixture
def links() -> Iterator[NamespaceLinks]:
    if not has_namespaces():
        pytest.skip("containers on a network of their own need network namespaces")
    with NamespaceLinks(["client", POD]) as made:
        yield made


def of_docker(folder: Path, links: NamespaceLinks, host: str = POD, /, **settings: str) -> Container:
    """Return the container that `docker run --read-only --cap-drop ALL -e … -v …:/data` would start."""
    volume = folder / "volume"
    if not volume.exists():
        # A new volume gets the owner and mode of the image directory that it is mounted over.
        volume.mkdir(parents=True)
        like = (built_image().rootfs / "data").stat()
        os.chown(volume, like.st_uid, like.st_gid)
        volume.chmod(stat.S_IMODE(like.st_mode))
    user, group = map(int, built_image().config["User"].split(":"))
    number = sum(1 for _ in folder.glob("docker-*"))
    return Container(
        folder / f"docker-{number}",
        links.namespace(host),
        Security(user, group),
        built_image().command,
        {**built_image().environment, **settings},
        [Mount(volume, "/data")],
    )


def version_of_the_project() -> str:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert isinstance(version, str)
    return version


def is_healthy(container: Container) -> bool:
    kind, *command = built_image().config["Healthcheck"]["Test"]
    assert kind == "CMD"
    return container.execute(*command).returncode == 0


def test_docker_image_declares_user_entrypoint_stop_signal_volume_and_ports() -> None:
    config = built_image().config
    assert config["User"] == f"{USER}:{USER}"
    assert (config["Entrypoint"], config["Cmd"]) == (["env", "--block-signal=TERM", "redan"], ["serve"])
    assert config["StopSignal"] == "SIGTERM"
    assert config["Volumes"] == {"/data": {}}
    ports = (6379, 6390, 7400, 7401, 7402, 6380, 6391, 7443, 7444)
    assert set(config["ExposedPorts"]) == {f"{port}/tcp" for port in ports}


def test_docker_image_labels_match_project_metadata_and_base_image() -> None:
    labels = built_image().config["Labels"]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert labels["org.opencontainers.image.version"] == version_of_the_project()
    assert labels["org.opencontainers.image.licenses"] == project["license"]
    assert labels["org.opencontainers.image.description"] == project["description"]
    base = labels["org.opencontainers.image.base.name"].removeprefix("docker.io/library/")
    lines = (ROOT / "Dockerfile").read_text().splitlines()
    assert {line.split()[1] for line in lines if line.startswith("FROM ")} == {base}


def test_docker_image_contains_no_build_tools_or_build_leftovers() -> None:
    rootfs = built_image().rootfs
    folders = [rootfs / part.lstrip("/") for part in built_image().environment["PATH"].split(":")]
    assert [name for name in TOOLS_OF_BUILDS if any(os.path.lexists(folder / name) for folder in folders)] == []
    installed = {path.name.partition("-")[0] for path in (rootfs / "opt/redan").rglob("*.dist-info")}
    assert "redan" in installed
    assert installed & {"pip", "setuptools", "wheel", "pytest"} == set()
    left = ["src", "wheels", "opt/build", "etc/pip.conf", "root/.cache", "root/.config"]
    assert [name for name in left if (rootfs / name).exists()] == []


def test_docker_image_contains_every_compiled_module() -> None:
    modules = [path.with_suffix("") for folder in PACKAGES for path in (ROOT / folder).rglob("*.pyx")]
    installed = next((built_image().rootfs / "opt" / "redan" / "lib").glob("python3*")) / "site-packages"
    assert modules != []
    assert [module for module in modules if not [*installed.glob(f"{module.relative_to(ROOT)}.*.so")]] == []


def test_docker_image_user_can_write_only_to_data_volume() -> None:
    rootfs = built_image().rootfs
    writable = []
    for folder, names, files in os.walk(rootfs):
        for path in (Path(folder, name) for name in (*names, *files)):
            status = path.lstat()
            is_open = bool(status.st_mode & stat.S_IWOTH) and not stat.S_ISLNK(status.st_mode)
            if status.st_uid == USER or status.st_gid == USER or is_open:
                writable.append(str(path.relative_to(rootfs)))
    # Every Debian system has these world-writable directories for temporary files.
    assert sorted(set(writable) - {"tmp", "var/tmp", "run/lock", "var/lock"}) == ["data"]


def test_docker_container_without_password_denies_external_clients(tmp_path: Path, links: NamespaceLinks) -> None:
    with of_docker(tmp_path, links, **BEHIND_A_PROXY) as container:
        wait_until(container, lambda: is_healthy(container))
        for port in ("6379", "6390"):
            answer = redis_cli(links.namespace("client"), links.address(POD), "-p", port, "PING")
            assert "DENIED Redis is running in protected mode" in answer


def test_docker_container_serves_standalone_and_cluster_clients_with_only_a_password(
    tmp_path: Path, links: NamespaceLinks
) -> None:
    ask = partial(redis_cli, links.namespace("client"), links.address(POD), password=PASSWORD)
    with of_docker(tmp_path, links, REDAN_REQUIREPASS=PASSWORD) as container:
        wait_until(container, lambda: ask("SET", "k", "v") == "OK")
        assert "cluster_enabled:0" in ask("INFO", "cluster")
        with (
            inside(links.namespace("client")),
            redis.RedisCluster(links.address(POD), 6390, password=PASSWORD) as client,
        ):
            assert client.get("k") == b"v"


def test_docker_container_keeps_cluster_port_on_loopback_with_its_redis_port(
    tmp_path: Path, links: NamespaceLinks
) -> None:
    with of_docker(tmp_path, links, REDAN_RESP_ADDR="127.0.0.1:6379") as container:
        wait_until(container, lambda: redis_cli(links.namespace(POD), "127.0.0.1", "-p", "6390", "PING") == "PONG")
        assert "Connection refused" in redis_cli(links.namespace("client"), links.address(POD), "-p", "6390", "PING")


@pytest.mark.parametrize("recipe", docker_runs())
def test_node_without_cluster_secret_cannot_join_documented_docker_container(
    tmp_path: Path, links: NamespaceLinks, recipe: str
) -> None:
    settings = {f"REDAN_{name.upper()}": value for name, value in docker_runs()[recipe].items()}
    settings |= {name: "/data/secret" for name in settings if name.endswith("_FILE")}
    settings |= {name: SECRET for name, value in settings.items() if value == "…"}
    joining = {"REDAN_JOIN": f"{links.address(POD)}:7401", "REDAN_PEER_ADDR": f"{links.address('client')}:7401"}
    container = of_docker(tmp_path, links, **settings, REDAN_DATA_DIR="/data/node")
    (tmp_path / "volume" / "secret").write_text(SECRET)
    ask = partial(redis_cli, links.namespace("client"), links.address(POD), password=SECRET)
    with container:
        wait_until(container, lambda: ask("SET", "k", "private") == "OK")
        with of_docker(tmp_path / "neighbour", links, "client", REDAN_NAME="n2", **joining) as neighbour:
            assert neighbour.wait() == 2
            assert "cluster_secret" in neighbour.log()


def test_docker_container_restart_keeps_acknowledged_writes(tmp_path: Path, links: NamespaceLinks) -> None:
    def ask(*words: str) -> str:
        return redis_cli(links.namespace("client"), links.address(POD), *words, password=PASSWORD)

    acknowledged = 0
    is_over = threading.Event()

    def count() -> None:
        nonlocal acknowledged
        while not is_over.is_set() and ask("INCR", "count").isdecimal():
            acknowledged += 1

    with of_docker(tmp_path, links, REDAN_REQUIREPASS=PASSWORD) as container:
        wait_until(container, lambda: ask("PING") == "PONG")
        counting = threading.Thread(target=count)
        counting.start()
        try:
            wait_until(container, lambda: acknowledged >= 5)
            assert container.stop(built_image().config["StopSignal"], DOCKER_STOP_SECONDS) == 0
        finally:
            is_over.set()
            counting.join()
        stopped = [name for name in container.events() if name in ("drain_started", "log_sealed", "node_stopped")]
        assert stopped == ["drain_started", "log_sealed", "node_stopped"]
    with of_docker(tmp_path, links, REDAN_REQUIREPASS=PASSWORD) as container:
        wait_until(container, lambda: ask("PING") == "PONG")
        # The last INCR may have been applied although its reply never arrived.
        assert int(ask("GET", "count")) in (acknowledged, acknowledged + 1)
        assert container.stop("TERM", DOCKER_STOP_SECONDS) == 0


def test_docker_container_exits_with_code_2_on_invalid_setting(tmp_path: Path, links: NamespaceLinks) -> None:
    with of_docker(tmp_path, links, REDAN_MAXCLIENTS="many") as container:
        assert container.wait() == 2
        assert "maxclients" in container.log()


def test_helm_pod_runs_image_under_its_restricted_security_context(tmp_path: Path, links: NamespaceLinks) -> None:
    hosts = tmp_path / "hosts"
    domain = f"{RELEASE}-redan-peers.{NAMESPACE}.svc.cluster.local"
    options = ("--set", "replicaCount=1")
    # The name of the chart's service resolves to the only pod.
    hosts.write_text(f"127.0.0.1 localhost\n{links.address(POD)} {POD}.{domain} {POD} {RELEASE}-redan\n")
    pod = Pod("StatefulSet", tmp_path / "pod", POD, links.namespace(POD), hosts, *options)
    client, address = links.namespace("client"), links.address(POD)

    def ask(*words: str, password: str = PASSWORD) -> str:
        return redis_cli(client, address, *words, password=password)

    with pod.container() as container:
        for kind in ("startup", "liveness", "readiness"):
            wait_until(container, partial(answers, client, address, *pod.probe(kind)))
        status = container.status()
        assert status["Uid"].split() == status["Gid"].split() == [str(USER)] * 4
        assert {status[name] for name in ("CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb")} == {"0" * 16}
        assert (status["NoNewPrivs"], status["Seccomp"]) == ("1", "2")
        assert container.execute("redan", "version").stdout.split()[-1] == version_of_the_project()
        refused = container.execute("touch", "/opt/redan/new")
        assert "Read-only file system" in refused.stderr
        assert "NOAUTH" in ask("GET", "k", password="")
        assert ask("SET", "k", "kept") == "OK"
        assert ask("GET", "k") == "kept"
        with Pod("Pod", tmp_path / "test", "test", client, hosts, *options).container() as helm_test:
            assert helm_test.wait() == 0, helm_test.log()
        assert container.stop("TERM", pod.grace_seconds) == 0
    with pod.container() as container:
        wait_until(container, lambda: answers(client, address, *pod.probe("readiness")))
        assert ask("GET", "k") == "kept"
        assert container.stop("TERM", pod.grace_seconds) == 0
