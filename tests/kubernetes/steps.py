"""The steps of the drill, in the order in which they run. Each can also run alone: it asks for the release it needs."""

from __future__ import annotations

import json
import re
import shlex
import time

from tests.kubernetes.drill import Drill
from tests.kubernetes.namespace import ROOT, SECONDS_MAX, expect, wait_until
from tests.kubernetes.release import NODES, QUICK, WAIT, Release, documented, image_values, is_ready

RELEASED = "a551832"
STEPS = {}

# Read on import, so that test_drill.py notices when a section gets more or fewer code blocks.
GROW_TO_FIVE, SHRINK_TO_THREE = documented("Grow and shrink")
_, RECOVER = documented("Recover from a lost majority")
ADD_PASSWORD, DROP_PASSWORD, CHANGE_SECRET, TURN_ON_TLS, CHANGE_CA = documented("Rotate credentials")
ADD_SHARD, REMOVE_SHARD = documented("Shards")
BACK_UP, _, RESTORE = documented("Back up and restore")


def step(function):
    STEPS[function.__name__.replace("_", "-")] = function
    return function


def containers_of(release: Release) -> dict[str, str]:
    """Return an id for each pod that changes if the pod is replaced or its container restarts."""
    return {name: pod["status"]["containerStatuses"][0].get("containerID") for name, pod in release.pods().items()}


def expect_refusal(release: Release, options: str) -> None:
    before = containers_of(release)
    ended = release.namespace.attempt(f"helm upgrade keys helm/redan --reuse-values {options}")
    expect(ended.returncode and "pre-upgrade" in ended.stderr, f"no hook refused {options}: {ended.stderr}")
    expect(containers_of(release) == before, f"{options} was refused, but pods changed")


def delete_pods(release: Release, which: str) -> None:
    # kubectl can wait for ever if the StatefulSet creates a pod of the same name just as it begins to watch.
    release.namespace.run(f"kubectl delete pod --wait=false {which}")


def delete_volumes(release: Release, pods: list[str]) -> None:
    claims = " ".join(f"data-{pod}" for pod in pods)
    release.namespace.run(f"kubectl delete pvc {claims} --wait=false")
    delete_pods(release, " ".join(pods))


@step
def install(drill: Drill) -> None:
    drill.delete_namespaces()
    release = drill.running(1)
    with drill.under_writes("helm test on one node"):
        release.namespace.run("helm test keys")


@step
def grow(drill: Drill) -> None:
    release = drill.running(1)
    before = containers_of(release)
    with drill.under_writes("grow to 3"):
        release.resize(3)
    before = containers_of(release) | before
    with drill.under_writes("grow to 5"):
        release.follow(GROW_TO_FIVE, 5)
    expect(before.items() <= containers_of(release).items(), "growing restarted a node")


@step
def evict(drill: Drill) -> None:
    release = drill.running(5)

    def eviction_of(pod: str) -> str:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/{release.namespace.name}/pods/{pod}/eviction"
        return f"echo {shlex.quote(json.dumps(eviction))} | kubectl create --raw {path} --filename -"

    # The oldest pods, which would be the majority if the new ones did not vote.
    with drill.under_writes("evict two of five; a third is refused"):
        wait_until(lambda: release.namespace.get("pdb keys-redan")["status"]["disruptionsAllowed"] == 2, "the budget")
        release.namespace.run("\n".join(map(eviction_of, ("keys-redan-0", "keys-redan-1"))))
        third = release.namespace.attempt(eviction_of("keys-redan-2"))
        expect("disruption budget" in third.stderr, f"a third eviction was not refused: {third.stderr}")
        release.wait_until_healthy(5)


@step
def shrink(drill: Drill) -> None:
    release = drill.running(5)
    with drill.under_writes("shrink to 3"):
        release.follow(SHRINK_TO_THREE)


@step
def grow_again(drill: Drill) -> None:
    if not drill.running(3).namespace.run("kubectl get pvc data-keys-redan-4 --ignore-not-found"):
        shrink(drill)
    release = drill.release
    with drill.under_writes("grow to 5 on the retained volumes"):
        release.follow(GROW_TO_FIVE, 5)
    with drill.under_writes("roll back to 3"):
        release.namespace.run(f"helm rollback keys --wait --timeout {SECONDS_MAX}s")
        release.wait_until_healthy(3)


@step
def delete_leader(drill: Drill) -> None:
    release = drill.running(3)
    leader = release.leader()
    with drill.under_writes("delete the leader's pod"):
        delete_pods(release, leader)
        release.wait_until_healthy(3)


@step
def cut_off_leader(drill: Drill) -> None:
    release = drill.running(3)
    # The rules must never go into the packet filter of a machine that only talks to a cluster.
    if "02:00:00:00:00:01" not in release.namespace.attempt("ip link show pods").stdout:
        print("  skipped: it needs the packet filter of the local cluster")
        return
    leader = release.leader()
    address = release.pods()[leader]["status"]["podIP"]
    rules = [f"FORWARD {side} {address} -p tcp -m multiport --ports 7401 -j DROP" for side in ("-s", "-d")]

    def has_sent_clients_away() -> bool:
        return "cut_off" in release.namespace.run(f"kubectl logs {leader}") and not is_ready(release.pods()[leader])

    try:
        # The clients stop while the pod is still cut off, so a client that stays with it has a long pause.
        with drill.under_writes("cut the leader's pod off from its peers", is_planned=False):
            release.namespace.run("\n".join(f"iptables --insert {rule}" for rule in rules))
            wait_until(has_sent_clients_away, "the pod to send its clients away")
            time.sleep(10)
    finally:
        release.namespace.run("\n".join(f"iptables --delete {rule}" for rule in rules))
    release.wait_until_healthy(3)
    drill.check_writes()


@step
def restart(drill: Drill) -> None:
    release = drill.running(3)
    with drill.under_writes("rolling restart"):
        release.namespace.run("kubectl rollout restart statefulset keys-redan")
        release.wait_until_healthy(3)


@step
def delete_all(drill: Drill) -> None:
    release = drill.running(3)
    with drill.under_writes("delete all pods at once", is_planned=False):
        delete_pods(release, NODES)
        release.wait_until_healthy(3)


@step
def bad_upgrade(drill: Drill) -> None:
    release = drill.running(3)
    bad_setting = "--set settings.heartbeat_interval_ms=1000"

    def has_crashed() -> bool:
        containers = release.pods().get("keys-redan-2", {}).get("status", {}).get("containerStatuses", ())
        return any(container["restartCount"] for container in containers)

    with drill.under_writes("a bad setting and a missing image are refused"):
        expect_refusal(release, bad_setting)
        expect_refusal(release, f"{image_values(drill.image + '-missing')},image.pullPolicy=Never --timeout 5s")
    before = containers_of(release)
    with drill.under_writes("without hooks, the bad setting stops at the first pod"):
        release.namespace.run(f"helm upgrade keys helm/redan --reuse-values --no-hooks {bad_setting}")
        wait_until(has_crashed, "the first pod to crash")
    del before["keys-redan-2"]
    expect(before.items() <= containers_of(release).items(), "the bad setting reached a second pod")
    with drill.under_writes("an old pod's container restarts meanwhile, with the old settings", is_planned=False):
        release.namespace.run("kubectl exec keys-redan-0 -- sh -c 'kill 1'")
        wait_until(lambda: containers_of(release)["keys-redan-0"] != before["keys-redan-0"], "a new container")
        wait_until(lambda: sum(map(is_ready, release.pods().values())) == 2, "two ready pods")
    with drill.under_writes("repair"):
        release.upgrade("--set settings.heartbeat_interval_ms=50")
        release.wait_until_healthy(3)


@step
def password(drill: Drill) -> None:
    release = drill.running(3)
    old = release.password()
    with drill.under_writes("change the password") as switch_clients:
        release.follow(ADD_PASSWORD)
        switch_clients(release.password_in("keys-password-2"))
        release.follow(DROP_PASSWORD)
    expect(not drill.accepts(old), "the old password is still accepted")


@step
def cluster_secret(drill: Drill) -> None:
    release = drill.running(3)
    with drill.under_writes("change the cluster secret"):
        release.follow(CHANGE_SECRET)


@step
def peer_tls(drill: Drill) -> None:
    release = drill.running(3)
    with drill.under_writes("turn on peer TLS; doing so in one upgrade is refused"):
        expect_refusal(release, "--set peerTls.issuedBy=selfSigned")
        release.follow(TURN_ON_TLS)
    with drill.under_writes("change the CA of peer TLS"):
        release.follow(CHANGE_CA)


@step
def lose_volume(drill: Drill) -> None:
    release = drill.running(3)
    leader = release.leader()
    with drill.under_writes("delete the leader's pod and volume", is_planned=False):
        delete_volumes(release, [leader])
        release.wait_until_healthy(3)


@step
def lose_majority(drill: Drill) -> None:
    release = drill.running(3)
    # Only the leader is sure to have every acknowledged write.
    survivor = release.leader()
    with drill.under_writes("delete two of three volumes, and recover", is_planned=False):
        delete_volumes(release, [pod for pod in release.pods() if pod != survivor])
        point = wait_until(
            lambda: re.search(r"recovery point ([\w.-]+:[0-9a-f]+:\d+)", json.dumps(release.status(survivor))),
            "a recovery point",
        )[1]
        release.follow(f"POINT={point}\n{RECOVER}")


@step
def other_namespace(drill: Drill) -> None:
    old = drill.running(3)
    with drill.under_writes("write before the move"):
        pass
    old.namespace.run(f"helm uninstall keys; kubectl wait pod {NODES} --for delete --timeout {SECONDS_MAX}s")
    new = drill.new_release()
    new.acknowledged = old.acknowledged
    # tar takes the place of volume snapshots, which need a CSI driver.
    copiers = {f"copy-{ordinal}": f"data-keys-redan-{ordinal}" for ordinal in range(3)}
    for pod, claim in copiers.items():
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}}
        new.namespace.create({"kind": "PersistentVolumeClaim", "metadata": {"name": claim}, "spec": spec})
        for release in (old, new):
            release.namespace.start_shell_pod(pod, drill.image, claim)
    for release in (old, new):
        release.namespace.wait_for_pods(*copiers)
    for pod in copiers:
        pack = "sh -c 'cd /data && tar --create --sparse --exclude lost+found *'"
        old.namespace.run(
            f"kubectl exec {pod} -- {pack} | "
            f"kubectl exec --stdin --namespace {new.namespace.name} {pod} -- tar --extract --directory /data"
        )
    new.namespace.run(f"kubectl delete pod {' '.join(copiers)}")
    old.namespace.delete()
    new.install(drill.image, 3)
    with drill.under_writes("serve from copies of the volumes in another namespace"):
        # The leader records one address a second.
        wait_until(lambda: (status := new.status()) and old.namespace.name not in json.dumps(status), "new addresses")


@step
def shards(drill: Drill) -> None:
    release = drill.running(3)
    ctl = "kubectl exec keys-redan-0 -- redan ctl shard {} --password-file /run/secrets/redan/password"

    def slots_by_shard() -> list[int]:
        listed = json.loads(release.namespace.run(ctl.format("list --output json")))
        expect(listed["is_done"], f"Helm has returned, but the plan is not done: {listed}")
        return [sum(it["last"] + 1 - it["first"] for it in shard["slots"]) for shard in listed["shards"]]

    before = containers_of(release)
    with drill.under_writes("a second shard is refused before `shard prepare`"):
        expect_refusal(release, "--set shards=2")
    with drill.under_writes("add a shard"):
        release.follow(ADD_SHARD)
    expect(slots_by_shard() == [8192, 8192], "the two shards do not have half of the slots each")
    with drill.under_writes("going back is refused without removeShards"):
        expect_refusal(release, "--set shards=1")
    with drill.under_writes("remove the shard"):
        release.follow(REMOVE_SHARD)
        wait_until(lambda: not release.namespace.get(f"pods {NODES}-s1")["items"], "the shard's pods to go")
    expect(slots_by_shard() == [16384, 0], "shard 0 does not have all slots again")
    expect(containers_of(release) == before, "changing the number of shards restarted a node of shard 0")
    release.namespace.run("kubectl get pvc data-keys-redan-s1-0")
    release.namespace.run(ctl.format("prepare --undo"))


@step
def restore(drill: Drill) -> None:
    old = drill.running(3)
    with drill.under_writes("write before the backup"):
        pass
    new = Release(old.namespace, "again")
    new.acknowledged = old.acknowledged.copy()
    with drill.under_writes("turn on backups"):
        old.follow(BACK_UP)
        old.namespace.run(f"kubectl wait job --all --for condition=Complete --timeout {SECONDS_MAX}s")
    old.namespace.run("helm uninstall keys")
    new.follow(RESTORE.replace("--set image.repository=REGISTRY/redan", f"{image_values(drill.image)} --set {QUICK}"))
    drill.release = new
    with drill.under_writes("serve from a new release that was restored"):
        pass
    drill.delete_namespaces()


def install_released(drill: Drill) -> Release:
    drill.delete_namespaces()
    release = drill.new_release()
    unpack = f"git -C {shlex.quote(str(ROOT))} archive --prefix released/ {RELEASED} helm/redan | tar --extract"
    release.namespace.run(unpack)
    release.install(drill.released_image, 3, "released/helm/redan")
    return release


@step
def upgrade(drill: Drill) -> None:
    release = install_released(drill)
    with drill.under_writes(f"upgrade the chart and the image from {RELEASED}"):
        release.upgrade(image_values(drill.image))
        release.wait_until_healthy(3)
    with drill.under_writes("helm test"):
        release.namespace.run("helm test keys")


@step
def upgrade_with_file(drill: Drill) -> None:
    release = install_released(drill)
    release.namespace.run("helm get values keys --all --output yaml >values.yaml")
    command = f"helm upgrade keys helm/redan --values values.yaml {image_values(drill.image)} {WAIT}"
    with drill.under_writes(f"upgrade from {RELEASED} with a file of all its values"):
        release.namespace.run(command)
        release.wait_until_healthy(3)
    with drill.under_writes("helm test"):
        release.namespace.run("helm test keys")
