"""The check hook allows each step of a credential rotation, and rejects an upgrade that skips one."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from helm.redan.files import check_credentials, make_secret, prepare
from tests.harness.cluster_processes import ClusterProcesses
from tests.helm.charts import manifests, one, pod_spec_of

TLS = "peerTls.issuedBy=selfSigned"
NEW_CA = "peerTls.existingSecret=tls2"


@pytest.fixture(scope="module")
def secrets():
    """The files of each Secret. `provide` adds the ones that the chart's job would create."""
    return {}


def provide(secrets, values):
    for job in (found for found in manifests("--set", values) if found["kind"] == "Job"):
        for name, files in make_secret.wanted(make_secret.parse(pod_spec_of(job)["containers"][0]["args"])):
            secrets.setdefault(name, files)


def mounted(spec, container, secrets, folder):
    """Write the Secrets of a container into a folder, and return its environment variables for credentials."""
    volumes = {volume["name"]: volume.get("secret") for volume in spec["volumes"]}
    for mount in container["volumeMounts"]:
        if (secret := volumes.get(mount["name"])) and (secret["secretName"] in secrets or not secret.get("optional")):
            for item in secret["items"]:
                path = Path(f"{folder}{mount['mountPath']}", item["path"])
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(secrets[secret["secretName"]][item["key"]])
    named = [variable for variable in container["env"] if variable["name"].startswith(check_credentials.VARIABLES)]
    return {variable["name"]: variable["value"].replace("/run/", f"{folder}/run/") for variable in named}


STEPS = {
    "replicaCount=3": {
        "auth.alternateSecret=password2,clusterSecret.alternateSecret=cluster2": "",
        "auth.existingSecret=password2": "new values of auth",
        "auth.existingSecret=password2,auth.alternateSecret=keys-redan-auth": "",
        "auth.existingSecret=password2,auth.alternateSecret=password3": "new values of auth",
        "clusterSecret.existingSecret=cluster2": "new values of clusterSecret",
        "clusterSecret.existingSecret=mistyped": "cannot be used",
        "auth.existingSecret=mistyped": "Secret of auth does not exist",
        "clusterSecret.enabled=false": "new values of clusterSecret",
        "clusterSecret.optional=true": "",
        TLS: "new values of peerTls",
        # The check runs in this process, and rejects settings with which a node of the same build could not start.
        f"{TLS},peerTls.optional=true": "",
        "peerTls.issuedBy=certManager,fullnameOverride=unissued,auth.existingSecret=keys-redan-auth": "has not issued",
    },
    f"auth.alternateSecret=password2,clusterSecret.alternateSecret=cluster2,{TLS},peerTls.alternateSecret=tls2": {
        f"auth.existingSecret=password2,clusterSecret.existingSecret=cluster2,{TLS}": "",
        f"{NEW_CA},peerTls.alternateSecret=keys-redan-peer-tls": "",
        NEW_CA: "new values of peerTls",
        "peerTls.issuedBy=none": "new values of peerTls",
    },
    f"clusterSecret.optional=true,{TLS},peerTls.optional=true": {
        TLS: "",
        "clusterSecret.enabled=false": "",
    },
}


@pytest.mark.parametrize("running", STEPS, ids=["one of each", "alternates", "optional"])
def test_helm_hook_rejects_credential_rotation_only_when_a_step_is_skipped(running, secrets, tmp_path, monkeypatch):
    provide(secrets, running)
    spec = pod_spec_of(one("StatefulSet", "--set", running))
    cluster = ClusterProcesses(tmp_path, 1)
    node = cluster["n1"]
    node.environment = {**mounted(spec, spec["containers"][0], secrets, tmp_path)}
    monkeypatch.setattr(check_credentials, "pods_of", lambda _domain: ["127.0.0.1"])
    monkeypatch.setattr(check_credentials, "PEER_PORT", int(node.peer_address.rpartition(":")[2]))
    with cluster:
        for number, (values, refusal) in enumerate(STEPS[running].items()):
            if "certManager" not in values:
                provide(secrets, values)
            folder = tmp_path / str(number)
            spec = one("Pod", "--set", values, ends="-check")["spec"]
            (container,) = spec["initContainers"]
            arguments = [word.replace("/run/", f"{folder}/run/") for word in container["args"]]
            with monkeypatch.context() as patch:
                for name, value in mounted(spec, container, secrets, folder).items():
                    patch.setenv(name, value)
                patch.setattr(sys, "argv", ["check", *arguments, f"--port={node.addresses['grpc'][1]}"])
                folder.mkdir(exist_ok=True)
                written = folder / "refusal"
                patch.setattr(check_credentials, "REFUSAL", written)
                check_credentials.main()
                assert written.exists() == bool(refusal), values
                if not refusal:
                    continue
                hidden = [content.decode() for files in secrets.values() for content in files.values()]
                assert not any(text in written.read_text() for text in hidden)
                written.rename(folder / "kept")
                # A release with one node has no peers that could reject its new credentials, but it needs a password.
                sys.argv.append("--replicas=1")
                check_credentials.main()
                assert written.exists() == ("does not exist" in refusal)

                patch.setattr(prepare, "REFUSAL", folder / "kept")
                patch.setattr(sys, "argv", ["prepare", "--settings="])
                with pytest.raises(SystemExit, match=refusal):
                    prepare.main()


def test_containers_of_helm_pre_upgrade_hook_share_a_volume_to_pass_on_rejection_message():
    spec = one("Pod", "--set", "auth.enabled=false,clusterSecret.enabled=false", ends="-check")["spec"]
    (volume,) = [volume for volume in spec["volumes"] if "emptyDir" in volume]
    assert check_credentials.REFUSAL == prepare.REFUSAL
    for container in (*spec["initContainers"], *spec["containers"]):
        assert {"name": volume["name"], "mountPath": str(prepare.REFUSAL.parent)} in container["volumeMounts"]


def test_helm_job_creates_secrets_for_rotation_but_not_those_supplied_by_user():
    named = [
        f"{key}.existingSecret=mine,{key}.alternateSecret={key.lower()}" for key in ("auth", "clusterSecret", "peerTls")
    ]
    made = {}
    provide(made, ",".join(named))
    assert {name: sorted(files) for name, files in made.items()} == {
        "auth": ["password"],
        "clustersecret": ["cluster-secret"],
        "peertls": ["ca.crt", "tls.crt", "tls.key"],
    }
