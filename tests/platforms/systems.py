"""Copies of the checked-out commit in a bare Debian, in which commands run as a newcomer's would.

Leaves to the caller: being root.
"""

from __future__ import annotations

import os
import shutil
import signal
import ssl
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from tests.harness.process import ROOT

ORDINARY_USER = 1000
COMMAND_SECONDS_MAX = 3600
HOST_FILES = ("/etc/hosts", "/etc/resolv.conf")
CA_BUNDLE = "/etc/host-ca-bundle.pem"
PROXY_VARIABLES = ("http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "PIP_INDEX_URL")
# The mounts belong to a namespace of their own, so they end with the command. Its processes do, too.
ENTER = """
root=$1 user=$2 && shift 2
mount --bind "$root" "$root" && mount --rbind /dev "$root/dev" && mount --rbind /sys "$root/sys" &&
  mount -t proc proc "$root/proc" && chroot --userspec="$user:$user" "$root" env --chdir=/home/newcomer/redan "$@"
"""


@dataclass
class Copy:
    """A copy of the sources, with the way to run a command in it."""

    folder: Path
    log: Path
    environment: dict[str, str]
    prefix: list[str] = field(default_factory=list)

    def start(self, *command: str, **variables: str) -> subprocess.Popen:
        """Start a command in a process group of its own; its output is added to the log."""
        with self.log.open("ab") as log:
            return subprocess.Popen(
                [*self.prefix, *command],
                cwd=self.folder,
                env=self.environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def run(self, *command: str) -> int:
        """Run a command, end what it has left behind, and return its exit code."""
        process = self.start(*command)
        try:
            return process.wait(COMMAND_SECONDS_MAX)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def shallow_clone(folder: Path) -> None:
    subprocess.run(["git", "clone", "--quiet", "--depth=1", ROOT.as_uri(), folder], check=True)


def source_archive(folder: Path) -> None:
    folder.mkdir(parents=True)
    packed = subprocess.run(["git", "archive", "HEAD"], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-x"], cwd=folder, input=packed.stdout, check=True)


def repository_of_one_commit(folder: Path) -> None:
    """Make a repository for pip. Its partial clone of a shallow one makes git 2.39 start fetches without end."""
    source_archive(folder)
    author = ["-c", "user.name=newcomer", "-c", "user.email="]
    for words in (["init", "--quiet"], ["add", "--force", "."], [*author, "commit", "--quiet", "--message=sources"]):
        subprocess.run(["git", *words], cwd=folder, check=True)


def add_python(root: Path) -> None:
    """Install conda-forge's Python into a bare Debian, as python3.15."""
    subprocess.run(
        [sys.executable, ROOT / "install/conda_packages.py", f"{root}:/opt/python", "python=3.15"], check=True
    )
    (root / "usr/local/bin/python3.15").symlink_to("/opt/python/bin/python3.15")


def in_bare_debian(
    place: Path, log: Path, suite: str, user: int, copy_sources, added: Sequence[str] = (), has_python: bool = False
) -> Copy:
    """Return a copy in a Debian that has only what the README asks for, and the ``added`` packages."""
    root, home = place / "root", place / "root/home/newcomer"
    packages = ",".join(["--include=python3-venv,make,git,ca-certificates", *added])
    subprocess.run(
        ["mmdebstrap", "--quiet", "--variant=minbase", packages, "--skip=output/dev", suite, root], check=True
    )
    if has_python:
        add_python(root)
    for name in HOST_FILES:
        shutil.copyfile(name, f"{root}{name}")
    shutil.copyfile(ssl.get_default_verify_paths().cafile, f"{root}{CA_BUNDLE}")
    if user:
        subprocess.run(["chroot", root, "useradd", f"--uid={user}", "--user-group", "newcomer"], check=True)
    copy_sources(home / "redan")
    subprocess.run(["chown", "-R", f"{user}:{user}", home], check=True)
    environment = {
        "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "HOME": "/home/newcomer",
        "LANG": "C.UTF-8",
        "PIP_CERT": CA_BUNDLE,
        "SSL_CERT_FILE": CA_BUNDLE,
        **{name: os.environ[name] for name in PROXY_VARIABLES if name in os.environ},
    }
    unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child"]
    return Copy(home / "redan", log, environment, [*unshare, "sh", "-c", ENTER, "sh", str(root), str(user)])
