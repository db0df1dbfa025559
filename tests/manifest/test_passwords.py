"""The procedures of OPERATIONS.md that give a release another password, with real processes."""

import shutil

import pytest
import redis

from tests.helm.charts import released_chart
from tests.helm.pods import PASSWORD, PodSet
from tests.kubernetes.release import documented
from tests.manifest.namespace import Namespace
from tests.manifest.revisions import Revision
from tests.released.programs import released_program
from tests.released.releases import LATEST

pytestmark = pytest.mark.timeout(900)
NEW = "another password"


def accepted_by(pod):
    def logs_in(password):
        try:
            with redis.Redis(pod.address, password=password, socket_timeout=30, retry=None) as client:
                return client.ping()
        except redis.AuthenticationError:
            return False

    return set(filter(logs_in, (None, PASSWORD, NEW)))


def namespace_with_new_secrets(folder):
    namespace = Namespace(folder)
    namespace.secrets["keys-redan-auth"] = {"password": NEW.encode()}
    namespace.secrets["keys-redan-cluster"] = {"cluster-secret": b"another cluster secret"}
    return namespace


def test_helm_password_rotation_keeps_clients_served_and_revokes_old_password(tmp_path):
    add, drop = (block.split()[-2:] for block in documented("Rotate credentials")[:2])
    namespace = Namespace(tmp_path)
    namespace.secrets["keys-password-2"] = {"password": NEW.encode()}
    with PodSet(tmp_path) as pods:
        Revision(pods, namespace).install()
        for _ in Revision(pods, namespace, *add).rollout():
            assert all(PASSWORD in accepted_by(pod) for pod in pods.pods)
        assert [accepted_by(pod) for pod in pods.pods] == [{PASSWORD, NEW}] * 3

        last = Revision(pods, namespace, *drop)
        for replaced in last.rollout():
            if replaced is pods.pods[2]:
                # A pod that is not replaced yet restarts with both passwords.
                pods.pods[0].kill()
                pods.wait_until_ready()
            assert all(NEW in accepted_by(pod) for pod in pods.pods)
        assert [accepted_by(pod) for pod in pods.pods] == [{NEW}] * 3
        last.run_test()


@pytest.mark.parametrize("is_released", [False, True], ids=["of today", "of the latest release"])
def test_helm_release_with_new_password_starts_on_backup_and_on_copies_of_volumes(tmp_path, is_released):
    old, restored, copied = (tmp_path / name for name in ("old", "restored", "copied"))
    for folder in (old, restored, copied):
        folder.mkdir()
    namespace = Namespace(tmp_path)
    with PodSet(old) as pods:
        version = {"chart": released_chart(tmp_path), "program": released_program(LATEST)} if is_released else {}
        first = Revision(pods, namespace, "--set", "backup.enabled=true", **version)
        first.install()
        pods.pods[0].client().set("kept", "yes")
        namespace.run(pods, first.object("CronJob", "-backup"))
    for pod in pods.pods:
        shutil.copytree(pod.volume, copied / pod.name)

    def assert_only_new_password_works():
        # Clients are sent to a pod as soon as it is ready, so there is no waiting here.
        assert [accepted_by(pod) for pod in pods.pods] == [{NEW}] * len(pods.pods)
        assert pods.pods[-1].client(NEW).get("kept") == b"yes"

    namespace = namespace_with_new_secrets(tmp_path)
    with PodSet(copied) as pods:
        Revision(pods, namespace).install()
        assert_only_new_password_works()

    with PodSet(restored) as pods:
        restoring = Revision(pods, namespace, "--set", "replicaCount=1,restore.existingClaim=keys-redan-backup")
        namespace.run(pods, restoring.object("StatefulSet"), "initContainers")
        restoring.install()
        assert_only_new_password_works()
        Revision(pods, namespace).install()
        assert_only_new_password_works()
