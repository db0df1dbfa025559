"""Run each language's linter on the new files of the git checkout in the current folder: `new_files.py [COMMIT]`.

A file is new, tracked or not, unless COMMIT has it or git finds that it was moved from there. Generated files
(.gitattributes) are left out. `make lint` checks all Python files, and the builds of the clients check all of theirs.

Guarantees: fails if a linter has a finding, or is needed and missing. No finding in an older file counts.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path
from typing import Final

BEFORE_LINTERS: Final = "a551832"
"""Release 0.7.0. Its files were written without these linters, and are not rewritten for them."""
HERE: Final = Path(__file__).resolve().parent
ROOT: Final = HERE.parents[1]
TOOLS: Final = ROOT / "build" / "lint-tools"
SHELL_SCRIPT: Final = re.compile(rb"#!.*\b(ba|da)?sh\b|# shellcheck shell=")
"""The first line of a script, or of a file that scripts source."""
IMPORT_ROOTS: Final = re.compile(r"^(clients/python|examples|stubs)/")

type Linter = Callable[[list[Path]], bool]
"""Prints its findings in some files, and returns whether there are none."""


def new_files(commit: str) -> list[Path]:
    """Return the files that have been added since a commit."""
    paths = ["-z", "--", ".", ":(exclude,attr:linguist-generated)"]
    added = ["diff", "--name-only", "--find-renames", "--diff-filter=A", commit]
    untracked = ["ls-files", "--others", "--exclude-standard"]
    names = "".join(subprocess.check_output(["git", *listing, *paths], text=True) for listing in (added, untracked))
    return sorted(path for name in names.split("\0") if (path := Path(name)).is_file())


def suffix_of(path: Path) -> str:
    """Return a file's suffix, which is .sh for every shell script."""
    with path.open("rb") as file:
        return ".sh" if SHELL_SCRIPT.match(file.readline()) else path.suffix


def program(*command: str | Path, after: tuple[str, ...] = ()) -> Linter:
    """Return a linter that takes the files as arguments, and fails if it has a finding."""
    return lambda files: subprocess.run([*command, *files, *after], check=False).returncode == 0


def toolchain_program(name: str, usual_place: str) -> str:
    """Find Go or cargo as .ci/clients does."""
    return os.environ.get(name.upper()) or shutil.which(name) or os.path.expanduser(usual_place)


CARGO: Final = toolchain_program("cargo", "~/.cargo/bin/cargo")
GO: Final = toolchain_program("go", "/usr/local/go/bin/go")


def stubtest(files: list[Path]) -> bool:
    """Compare stubs with the modules as they are imported."""
    names = (IMPORT_ROOTS.sub("", str(path.with_suffix(""))).removesuffix("/__init__") for path in files)
    command = [sys.executable, "-m", "mypy.stubtest", "--mypy-config-file", str(ROOT / "pyproject.toml")]
    command += ["--allowlist", str(HERE / "stubtest-allowlist.txt"), "--ignore-unused-allowlist"]
    return subprocess.run([*command, *(name.replace("/", ".") for name in names)], check=False).returncode == 0


def gofmt(files: list[Path]) -> bool:
    """Check the format of Go, also outside the client's module."""
    go_root = subprocess.check_output([GO, "env", "GOROOT"], text=True).strip()
    return program(Path(go_root, "bin", "gofmt"), "-d")(files)


def rust(files: list[Path]) -> bool:
    """Run rustfmt and clippy. Both take whole crates, so clippy's findings in other files are dropped."""
    is_clean = True
    crates = {next((up for up in path.parents if (up / "Cargo.toml").exists()), path.parent) for path in files}
    for crate in sorted(crates):
        is_clean &= subprocess.run([CARGO, "fmt", "--check"], cwd=crate, check=False).returncode == 0
        command = [CARGO, "clippy", "--quiet", "--locked", "--all-targets", "--all-features", "--message-format=json"]
        # A finding that is an error by default would keep the crate's other targets from being checked.
        command += ["--target-dir", str(Path("build/clients/rust").resolve()), "--", "--cap-lints=warn"]
        ended = subprocess.run(command, cwd=crate, stdout=subprocess.PIPE, text=True, check=False)
        records = map(json.loads, ended.stdout.splitlines())
        findings = {
            message["rendered"]
            for message in (record["message"] for record in records if "message" in record)
            if message["level"] == "error"
            or any(
                Path(os.path.normpath(crate / span["file_name"])) in files
                for span in message["spans"]
                if span["is_primary"]
            )
        }
        print(*sorted(findings), sep="", end="")
        is_clean &= ended.returncode == 0 and not findings
    return is_clean


LINTERS: Final[dict[tuple[str, ...], Linter]] = {
    (".c", ".h"): program(
        TOOLS / "conda/bin/clang-tidy",
        "--quiet",
        f"--config-file={HERE / 'clang-tidy.yaml'}",
        after=("--", "-xc", "-std=gnu23", "-isystem", sysconfig.get_path("include"), "-isystem", "/usr/include/lua5.1"),
    ),
    (".go",): gofmt,
    (".java",): program(
        "java", "-cp", TOOLS / "checkstyle/*", "com.puppycrawl.tools.checkstyle.Main", "-c", HERE / "checkstyle.xml"
    ),
    (".js", ".mjs", ".cjs", ".ts", ".mts", ".cts"): program(
        TOOLS / "node_modules/.bin/eslint", "--max-warnings=0", "--config", HERE / "eslint.config.mjs"
    ),
    (".lua",): program("luacheck", "--quiet", "--no-color", "--config", HERE / "luacheckrc"),
    (".pyi",): stubtest,
    # cython-lint looks for pycodestyle in PATH.
    (".pyx", ".pxd", ".pxi"): program("env", f"PATH={TOOLS / 'venv/bin'}", "cython-lint", "--max-line-length=120"),
    (".rs",): rust,
    (".sh", ".bash"): program(TOOLS / "conda/bin/shellcheck", "--external-sources"),
}


def main(commit: str = BEFORE_LINTERS) -> str | None:
    """Run every linter that has new files; return the error, if there is one."""
    try:
        suffixes = {path: suffix_of(path) for path in new_files(commit)}
    except subprocess.CalledProcessError:
        return f"lint: this needs a git checkout whose history has the commit {commit}"
    failed: list[str] = []
    for its_suffixes, linter in LINTERS.items():
        if files := [path for path, suffix in suffixes.items() if suffix in its_suffixes]:
            print("lint:", *files, flush=True)
            try:
                is_clean = linter(files)
            except FileNotFoundError as error:
                print(f"lint: {error.filename} is missing; see .ci/install/lint_tools")
                is_clean = False
            if not is_clean:
                failed.append(its_suffixes[0])
    return f"lint: failed for {' '.join(failed)}" if failed else None


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
