"""What an image is built from, as one digest: `python -m tests.image.sources` prints it.

Guarantees: another Dockerfile, another lock file or another line of the program is another digest; files that are not
    in version control or not in the image are not looked at.
"""

from __future__ import annotations

import hashlib
import subprocess
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
SOURCES: Final = (
    *("Dockerfile", ".dockerignore", ".ci/release/build_image", "LICENSE", "MANIFEST.in", "README.md"),
    *("pyproject.toml", "setup.py", "requirements.lock", "requirements-dev.lock", "clients/python/beside_server.py"),
    "compiled_modules.py",
    *("clients/python/redan_client", "proto/redan", "persistence", "replication", "kvservice"),
)
GIT_SECONDS_MAX: Final = 60


def source_files() -> list[str]:
    """Return the files of the working tree that the program is built from, relative to its top."""
    listed = subprocess.run(
        ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *SOURCES],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=GIT_SECONDS_MAX,
        check=True,
    )
    return sorted(name for name in listed.stdout.split("\0") if (ROOT / name).is_file())


def digest() -> str:
    """Return the digest of the sources as they are in the working tree."""
    summed = hashlib.sha256()
    for name in source_files():
        summed.update(f"{name} {hashlib.sha256((ROOT / name).read_bytes()).hexdigest()}\n".encode())
    return summed.hexdigest()


if __name__ == "__main__":
    print(digest())
