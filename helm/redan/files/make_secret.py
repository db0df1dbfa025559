"""Creates missing Secrets with passwords and self-signed certificates. A job runs this before the first pods start.

Guarantees: an existing Secret is neither read nor changed. A password has 190 random bits. Each TLS Secret has its own
    CA, whose key is discarded. Nothing secret is printed. The exit code is 0 only if all Secrets exist.
Leaves to the caller: the permission to create Secrets, and deleting them when they are no longer needed.
Reference: Kubernetes API, core/v1 Secret; how a pod finds the API: KUBERNETES_SERVICE_HOST and the mounted token.
"""

import argparse
import base64
import http.client
import json
import os
import secrets
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
PASSWORD_CHARACTERS = 32  # letters and digits: they need no quotes in a shell, a URL or a TOML file
ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
CERTIFICATE_DAYS = 3650  # nothing renews them
# Argo CD takes the label of the instance for its own, and would prune an object that no template renders.
KEPT_BY_ARGO_CD = {
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
    "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
}
CREATED = 201
CONFLICT = 409
ANSWER_SECONDS = 30
ANSWER_BYTES_MAX = 65536


def password() -> bytes:
    """Return a new password."""
    return "".join(secrets.choice(ALPHABET) for _ in range(PASSWORD_CHARACTERS)).encode()


def certificates(name: str, hosts: str, *, for_peers: bool) -> dict[str, bytes]:
    """Return ca.crt, tls.crt and tls.key for comma-separated hosts; for clients also client.crt and client.key."""
    with tempfile.TemporaryDirectory() as folder:

        def issue(stem: str, *extensions: str) -> None:
            command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
            command += ["-config", os.devnull, "-days", str(CERTIFICATE_DAYS), "-subj", f"/O={name}/CN={stem}"]
            command += ["-keyout", f"{stem}.key", "-out", f"{stem}.crt"]
            if stem != "ca":
                command += ["-CA", "ca.crt", "-CAkey", "ca.key"]
            for extension in extensions:
                command += ["-addext", extension]
            subprocess.run(command, cwd=folder, check=True, timeout=ANSWER_SECONDS)

        issue("ca", "basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign")
        names = "subjectAltName=" + ",".join(f"DNS:{host}" for host in hosts.split(","))
        if for_peers:
            issue("tls", names, "extendedKeyUsage=serverAuth,clientAuth")
        else:
            issue("tls", names, "extendedKeyUsage=serverAuth")
            issue("client", "extendedKeyUsage=clientAuth")
        return {file.name: file.read_bytes() for file in Path(folder).iterdir() if file.name != "ca.key"}


def wanted(arguments: argparse.Namespace) -> Iterator[tuple[str, dict[str, bytes]]]:
    """Yield the name and new files of each secret."""
    for named in arguments.secret:
        name, _, key = named.partition("/")
        yield name, {key: password()}
    for named, for_peers in ((arguments.client_tls, False), *((named, True) for named in arguments.peer_tls)):
        if named:
            name, _, hosts = named.partition("/")
            yield name, certificates(name, hosts, for_peers=for_peers)


def manifest(name: str, files: dict[str, bytes], instance: str) -> dict[str, object]:
    """Return a secret with these files."""
    labels = {"app.kubernetes.io/name": "redan", "app.kubernetes.io/instance": instance}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "labels": labels, "annotations": KEPT_BY_ARGO_CD},
        "type": "Opaque",
        "data": {key: base64.b64encode(content).decode() for key, content in files.items()},
    }


def create(connection: http.client.HTTPConnection, token: str, namespace: str, secret: dict[str, object]) -> int:
    """Ask the API to create a secret; return the status. Raises OSError, http.client.HTTPException."""
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection.request("POST", f"/api/v1/namespaces/{namespace}/secrets", json.dumps(secret), headers)
    response = connection.getresponse()
    answer = response.read(ANSWER_BYTES_MAX)
    if response.status not in (CREATED, CONFLICT):
        try:
            reason = json.loads(answer).get("message", "")
        except ValueError:
            reason = answer[:200].decode(errors="replace")
        print(f"secret: the API answers {response.status}: {reason}", file=sys.stderr)
    return response.status


def parse(words: Sequence[str]) -> argparse.Namespace:
    """Read the arguments of the job."""
    parser = argparse.ArgumentParser(description="Make secrets with a password or certificates, unless they exist.")
    for option in ("namespace", "instance"):
        parser.add_argument(f"--{option}", required=True)
    parser.add_argument("--secret", default=[], action="append", metavar="NAME/KEY", help="may be given again")
    parser.add_argument("--client-tls", metavar="NAME/HOST,…", help="certificates of the nodes and of one client")
    parser.add_argument("--peer-tls", default=[], action="append", metavar="NAME/HOST,…", help="a peer certificate")
    return parser.parse_args(words)


def main() -> None:
    """Create the secrets; exit code 1 if that fails for any of them."""
    arguments = parse(sys.argv[1:])
    trusted = ssl.create_default_context(cafile=str(ACCOUNT / "ca.crt"))
    # The certificates of older clusters lack extensions that Python demands by default, and that kubectl does without.
    trusted.verify_flags &= ~ssl.VERIFY_X509_STRICT
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ.get("KUBERNETES_SERVICE_PORT", "443"))
    token = (ACCOUNT / "token").read_text(encoding="ascii")
    is_missing = False
    for name, files in wanted(arguments):
        connection = http.client.HTTPSConnection(host, port, timeout=ANSWER_SECONDS, context=trusted)
        status = create(connection, token, arguments.namespace, manifest(name, files, arguments.instance))
        connection.close()
        if status == CREATED:
            print(f"secret: {name} made")
        elif status == CONFLICT:
            print(f"secret: {name} exists and stays as it is")
        else:
            is_missing = True
    sys.exit(1 if is_missing else 0)


if __name__ == "__main__":
    main()
