"""The compiled modules, and how this machine builds them. Used by setup.py, the install scripts and the tests.

    python compiled_modules.py packages   print the Debian packages that this machine lacks for a complete build
    python compiled_modules.py describe   print the compiler and the libraries that a build would use
    python compiled_modules.py notice     print one line if grpc.aio would have to serve, and otherwise nothing
    python compiled_modules.py require    fail unless the compiler and all libraries are there
    python compiled_modules.py outdated   print the sources that have changed since the build in this source tree
    python compiled_modules.py load       fail unless every module that can be built here can also be imported

Guarantees: imports only the standard library. Only the modules in HTTP2_MODULES are ever left out, and only because a
test program of a few lines does not compile. Any later error is an error of the build.
"""

from __future__ import annotations

import hashlib
import json
import os
import shlex
import subprocess
import sys
import sysconfig
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).parent
PACKAGES: Final = ("kvservice", "persistence", "replication")
C_FILES: Final = Path("build", "cython")
BINARIES: Final = Path("build", "modules")
INSTALLED: Final = Path("build", "installed.json")
"""The digests of the sources from which the modules in the source tree were built."""
C_STANDARD: Final = "-std=gnu2x"
"""C23, for all C in this repository. gcc knows the spelling gnu23 only from version 14 on, and Debian 12 has 12."""


def _files(*suffixes: str) -> list[Path]:
    found = (Path(folder, name) for top in PACKAGES for folder, _, names in os.walk(ROOT / top) for name in names)
    return sorted(path.relative_to(ROOT) for path in found if path.suffix in suffixes)


def _module_sources() -> dict[str, Path]:
    typed_python = [path.with_suffix(".py") for path in _files(".pxd") if (ROOT / path).with_suffix(".py").exists()]
    return {".".join(path.with_suffix("").parts): path for path in typed_python + _files(".pyx")}


MODULES: Final = _module_sources()
"""The source of each module: every .pyx file, and every .py file that has a .pxd file beside it."""
SHARED_MODULE: Final = "persistence.cython_shared"
"""Cython's helper functions, which all other modules import instead of containing them. It has no source."""
LUA_HOST: Final = "kvservice.scripting.host"
"""Contains the system's static Lua if there is one. Otherwise it needs no flags, and loads the Lua of lupa."""
HTTP2_MODULES: Final = ("kvservice.grpc.front", "replication.http2.compiled")
"""Without these, grpc.aio serves clients and peers."""


class Library(NamedTuple):
    """A C library that the build uses if it is there."""

    debian_package: str
    pkg_config_names: tuple[str, ...]
    usual_flags: str
    """Tried if pkg-config is missing or does not know the library."""
    program: str
    """A C test program that compiles and links only with a suitable version of the library."""
    added_flags: str = ""


LUA: Final = Library(
    "liblua5.1-0-dev",
    ("lua5.1", "lua-5.1", "lua51", "lua"),
    "-I/usr/include/lua5.1 -llua5.1",
    # This links only if kvservice/scripting/lua_strings.h can replace two of Lua's internal functions.
    "#include <lua.h>\n#include <lualib.h>\n#pragma GCC visibility push(hidden)\n"
    'char is_known[__builtin_strcmp(LUA_RELEASE, "Lua 5.1.5") ? -1 : 1];\n'
    "void *__wrap_stdin, *__wrap_stdout, *__wrap_stderr, *__real_luaS_newlstr(void);\n"
    "void *__wrap_luaS_newlstr(void) { return __real_luaS_newlstr(); }\n"
    "int __real_luaO_str2d(void);\n"
    "int __wrap_luaO_str2d(void) { return __real_luaO_str2d(); }\n"
    "lua_CFunction used[] = {luaopen_base, luaopen_string, luaopen_table, luaopen_math, luaopen_debug};",
    "-DREDAN_STATIC_LUA -lm -Wl,--exclude-libs,ALL,--wrap=luaS_newlstr,--wrap=luaO_str2d"
    " -Wl,--wrap=stdin,--wrap=stdout,--wrap=stderr",
)
NGHTTP2: Final = Library(
    "libnghttp2-dev",
    ("libnghttp2",),
    "-lnghttp2",
    "#include <nghttp2/nghttp2.h>\nconst void *probe(void) { return nghttp2_version(0); }",
)
OPENSSL: Final = Library(
    "libssl-dev",
    ("openssl",),
    "-lssl -lcrypto",
    "#include <openssl/ssl.h>\nconst void *probe(void) { return TLS_method(); }",
)
LIBRARIES: Final = (LUA, NGHTTP2, OPENSSL)
INSTALL_ADVICE: Final = "on Debian, as root: apt-get update && apt-get install"


class Found(NamedTuple):
    """How a library's test program was built."""

    flags: list[str]
    digest: str


class Plan(NamedTuple):
    """What this machine builds."""

    flags: dict[str, list[str]]
    """The modules, each with the flags for compiling and linking with its libraries."""
    packages: list[str]
    """The Debian packages of the libraries that are missing."""
    toolchain: str
    """Changes with Python, the compiler, the flags and the static library. All modules are then compiled again."""

    def notice(self) -> str:
        """Return one line that says what is left out, and what to install; empty if nothing is left out."""
        if not (packages := " ".join(name for name in self.packages if name != LUA.debian_package)):
            return ""
        return f"without nghttp2 and OpenSSL, the slower grpc.aio serves gRPC and peers; {INSTALL_ADVICE} {packages}"


class CannotBuildError(Exception):
    """This machine can build no module. The message is one line."""

    def __init__(self, reason: str, *packages: str) -> None:
        super().__init__(f"{reason}; {INSTALL_ADVICE} {' '.join(packages)}" if packages else reason)
        self.packages = packages


def make_plan() -> Plan:
    """Find out how to build the modules for the running Python; raise CannotBuildError if that is impossible."""
    # The modules use epoll and eventfd, store pointers in 8 bytes, and copy numbers from bytes without swapping them.
    if sys.platform != "linux" or sys.maxsize < 1 << 32 or sys.byteorder != "little":
        raise CannotBuildError("Redan runs only on 64-bit little-endian Linux")
    # pip runs setup.py before it looks at `requires-python`.
    if sys.version_info < (3, 15):
        raise CannotBuildError("Redan needs Python 3.15 or later, and this is {}.{}".format(*sys.version_info))
    if not (python := _try_to_build("#include <Python.h>\nvoid *probe(void) { return PyList_New(0); }", [])):
        # A Python that is not the system's brings its own headers.
        headers = ("python{}.{}-dev".format(*sys.version_info),) if sys.base_prefix == "/usr" else ()
        raise CannotBuildError("the build needs a C compiler and Python's headers", "gcc", "libc6-dev", *headers)
    found = {library: each for library in LIBRARIES if (each := _find(library))}
    flags: dict[str, list[str]] = {name: [] for name in (*MODULES, SHARED_MODULE) if name not in HTTP2_MODULES}
    if LUA in found and LUA_HOST in MODULES:
        flags[LUA_HOST] = found[LUA].flags
    if NGHTTP2 in found and OPENSSL in found:
        flags |= {name: found[NGHTTP2].flags + found[OPENSSL].flags for name in MODULES if name in HTTP2_MODULES}
    missing = [library.debian_package for library in LIBRARIES if library not in found]
    return Plan(flags, missing, repr((sys.version, _compiler_command(), python, *found.values())))


def _find(library: Library) -> Found | None:
    """Return how to build with a library, or None if this machine lacks it."""
    pkg_config = os.environ.get("PKG_CONFIG", "pkg-config")
    known = (_output_of([pkg_config, "--cflags", "--libs", name]) for name in library.pkg_config_names)
    for words in (*filter(None, known), library.usual_flags):
        flags = [f"-l:lib{flag[2:]}.a" if flag.startswith("-llua") else flag for flag in shlex.split(words)]
        flags += library.added_flags.split()
        if digest := _try_to_build(library.program, flags):
            return Found(flags, digest)
    return None


def _compiler_command() -> list[str]:
    """Return the compiler, with the flags that setuptools uses for compiling and for linking."""
    configured = sysconfig.get_config_vars()
    own_compiler = configured.get("CC") or "cc"
    linker_flags = (configured.get("LDSHARED") or "").removeprefix(own_compiler)
    words = [os.environ.get("CC", own_compiler), linker_flags, configured.get("CFLAGS"), configured.get("CCSHARED")]
    words += map(os.environ.get, ("CPPFLAGS", "CFLAGS", "LDFLAGS"))
    return shlex.split(" ".join(filter(None, words)))


def _try_to_build(program: str, flags: list[str]) -> str | None:
    """Compile and link a C program. Return a digest of the result, which holds the compiler's version, or None."""
    with tempfile.TemporaryDirectory() as folder:
        built = Path(folder, "probe.so")
        options = [C_STANDARD, "-g0", "-I", sysconfig.get_path("include")]
        command = [*_compiler_command(), *options, "-xc", "-", "-o", str(built)]
        return None if _output_of(command + flags, program + "\n") is None else _digest_of(built)


def _output_of(command: list[str], text: str = "") -> str | None:
    """Return what a command prints for an input, or None if it is missing or fails."""
    try:
        return subprocess.run(command, input=text, capture_output=True, text=True, errors="replace", check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        return None


def _digest_of(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def source_digests() -> dict[str, str]:
    """Return the digest of each file in this source tree that a module may be built from."""
    sources = {Path("setup.py"), *MODULES.values(), *_files(".pxd", ".pxi", ".h")}
    return {str(path): _digest_of(ROOT / path) for path in sorted(sources)}


def changed_since(record: Path) -> list[str]:
    """Return the sources that were changed, added or removed since a record of ``source_digests`` was written."""
    try:
        recorded = json.loads((ROOT / record).read_text())
    except (OSError, ValueError):
        recorded = {}
    return sorted({name for name, _ in recorded.items() ^ source_digests().items()})


def main(action: str) -> str | None:
    """Carry out an action of the command line; return the error, if there is one."""
    if action == "outdated":
        print(*changed_since(INSTALLED))
        return None
    try:
        plan = make_plan()
    except CannotBuildError as error:
        if action != "packages" or not error.packages:
            return f"redan: {error}"
        print(*error.packages, *(library.debian_package for library in LIBRARIES))
        return None
    if action == "packages":
        print(*plan.packages)
    elif action == "describe":
        print(plan.toolchain)
    elif action == "notice":
        print(plan.notice())
    elif action == "require":
        return f"This build needs all libraries; {INSTALL_ADVICE} {' '.join(plan.packages)}" if plan.packages else None
    elif action == "load":
        for name in plan.flags:
            import_module(name)
    else:
        return __doc__
    return None


if __name__ == "__main__":
    sys.exit(main(" ".join(sys.argv[1:])))
