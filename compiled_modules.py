"""The compiled modules, and which of them this machine can build. Used by setup.py and by the install scripts.

    python compiled_modules.py packages   print the Debian packages that would let this machine build more modules
    python compiled_modules.py notice     print one line if any module cannot be built here, and otherwise nothing
    python compiled_modules.py describe   print the compiler, flags, headers and libraries that a build would use
    python compiled_modules.py require    fail unless every module can be built here
    python compiled_modules.py load       fail unless every module that can be built here can also be imported

Guarantees: imports only the standard library. A module is left out only for a reason that is found before the build:
the platform, or a test program of a few lines that does not compile. Any later error is an error of the build.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple


class Library(NamedTuple):
    """A C library that some modules need."""

    debian_package: str
    pkg_config_names: tuple[str, ...]
    usual_flags: str
    """Tried if pkg-config is missing or does not know the library."""
    program: str
    """A C test program that compiles and links only with a suitable version of the library."""


LUA: Final = Library(
    "liblua5.1-0-dev",
    ("lua5.1", "lua-5.1", "lua51", "lua"),
    "-I/usr/include/lua5.1 -llua5.1",
    "#include <lua.h>\n#include <lauxlib.h>\n#if LUA_VERSION_NUM != 501\n#error\n#endif\n"
    "void *probe(void) { return luaL_newstate(); }",
)
STATIC_LUA_FLAGS: Final = (
    "-DREDAN_STATIC_LUA -lm -Wl,--exclude-libs,ALL,--wrap=luaS_newlstr,--wrap=luaO_str2d"
    " -Wl,--wrap=stdin,--wrap=stdout,--wrap=stderr"
)
STATIC_LUA_PROGRAM: Final = (
    "#include <lua.h>\n#include <lualib.h>\n#pragma GCC visibility push(hidden)\n"
    'char is_known[__builtin_strcmp(LUA_RELEASE, "Lua 5.1.5") ? -1 : 1];\n'
    "void *__wrap_stdin, *__wrap_stdout, *__wrap_stderr, *__real_luaS_newlstr(void);\n"
    "void *__wrap_luaS_newlstr(void) { return __real_luaS_newlstr(); }\n"
    "int __real_luaO_str2d(void);\n"
    "int __wrap_luaO_str2d(void) { return __real_luaO_str2d(); }\n"
    "lua_CFunction used[] = {luaopen_base, luaopen_string, luaopen_table, luaopen_math, luaopen_debug};"
)
"""A C test program that links only if kvservice/scripting/lua_strings.h can replace two of Lua's internal functions."""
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

LIBRARIES_OF: Final[dict[str, tuple[Library, ...]]] = {
    "kvservice.grpc.front": (NGHTTP2,),
    "kvservice.scripting.host": (LUA,),
    "replication.http2.compiled": (NGHTTP2, OPENSSL),
}
ROOT: Final = Path(__file__).parent
MODULES: Final = {
    name: LIBRARIES_OF.get(name, ())
    for package in ("kvservice", "persistence", "replication")
    for source in sorted((ROOT / package).rglob("*.pyx"))
    for name in [".".join(source.relative_to(ROOT).with_suffix("").parts)]
}
"""Every .pyx file is a module, listed here with its C libraries."""
SHARED_MODULE: Final = "persistence.cython_shared"
"""Cython's helper functions, which all other modules import instead of containing them. It has no source."""

SWITCH_ADVICE: Final = "To install without compiled modules, set REDAN_COMPILED=no. Redan is slower then."


class Found(NamedTuple):
    """How a test program was built."""

    flags: list[str]
    files: list[str]
    """The headers and libraries that the compiler and the linker have read."""


class Plan(NamedTuple):
    """What this machine can build."""

    flags: dict[str, list[str]]
    """The modules that can be built, each with the flags for compiling and linking with its libraries."""
    packages: tuple[str, ...] = ()
    """The Debian packages that the other modules need."""
    obstacle: str = ""
    """Why the other modules are left out."""
    compiler: tuple[str, ...] = ()
    """The command of the C compiler, and what it says about its version."""
    system_files: Mapping[str, list[str]] = {}
    """For each module, the compiler, and the headers and libraries that the test programs of its libraries used."""

    def notice(self) -> str:
        """Return one line that says what is left out, why, and what to install; empty if nothing is left out."""
        if not self.obstacle:
            return ""
        left_out = ", ".join(name for name in MODULES if name not in self.flags) if self.flags else "compiled modules"
        line = f"{self.obstacle}, so slower Python code is used instead of {left_out}"
        if self.packages:
            line += f"; on Debian, as root: apt-get update && apt-get install {' '.join(self.packages)}"
        return line


def make_plan() -> Plan:
    """Find out which modules can be built for the running Python."""
    if os.environ.get("REDAN_COMPILED", "yes").strip().lower() in ("no", "0", "false", "off"):
        return Plan({}, obstacle="REDAN_COMPILED=no is set")
    # The modules use epoll and eventfd, store pointers in 8 bytes, and copy numbers from bytes without swapping them.
    if sys.platform != "linux" or sys.maxsize < 1 << 32 or sys.byteorder != "little":
        return Plan({}, obstacle="this is not a 64-bit little-endian Linux")
    libraries = (LUA, NGHTTP2, OPENSSL)
    # A Python that is not the system's brings its own headers.
    python_headers = ("python{}.{}-dev".format(*sys.version_info),) if sys.base_prefix == "/usr" else ()
    packages = (*python_headers, *(library.debian_package for library in libraries))
    if not (python := _try_to_build("#include <Python.h>", [])):
        if not _try_to_build("#include <stdio.h>", []):
            return Plan({}, ("gcc", "libc6-dev", *packages), "there is no working C compiler")
        return Plan({}, packages, "the headers of Python are missing")
    with ThreadPoolExecutor() as threads:
        found = {library: each for library, each in zip(libraries, threads.map(_find, libraries), strict=True) if each}
    buildable = {name: needed for name, needed in MODULES.items() if found.keys() >= set(needed)}
    flags = {name: [flag for library in needed for flag in found[library].flags] for name, needed in buildable.items()}
    command = _compiler_command()
    of_all = [shutil.which(command[0]) or command[0], *python.files]
    files = {
        name: [*of_all, *(file for library in needed for file in found[library].files)]
        for name, needed in (buildable | {SHARED_MODULE: ()}).items()
    }
    missing = tuple(library.debian_package for library in libraries if library not in found)
    obstacle = f"the files of {' and '.join(missing)} are missing" if missing else ""
    return Plan(flags, missing, obstacle, (*command, _output_of([*command, "--version"]) or ""), files)


def _find(library: Library) -> Found | None:
    """Return how to build with a library, or None if this machine lacks it.

    Lua is linked statically, or not at all: the host then uses the Lua of lupa (kvservice/scripting/lua_api.h).
    """
    found = next(filter(None, (_try_to_build(library.program, flags) for flags in _candidates(library))), None)
    if library is not LUA:
        return found
    if found is None:
        return Found([], [])
    static = [f"-l:lib{flag[2:]}.a" if flag.startswith("-llua") else flag for flag in found.flags]
    return _try_to_build(STATIC_LUA_PROGRAM, static + STATIC_LUA_FLAGS.split()) or Found([], [])


def _candidates(library: Library) -> Iterator[list[str]]:
    """Yield the sets of compiler flags to try for a library: those from pkg-config, then the defaults."""
    for name in library.pkg_config_names:
        flags = _output_of([os.environ.get("PKG_CONFIG", "pkg-config"), "--cflags", "--libs", name])
        if flags is not None:
            yield shlex.split(flags)
    yield library.usual_flags.split()


def _compiler_command() -> list[str]:
    """Return the compiler, with the flags that setuptools uses for compiling and for linking."""
    configured = sysconfig.get_config_vars()
    own_compiler = configured.get("CC") or "cc"
    linker_flags = (configured.get("LDSHARED") or "").removeprefix(own_compiler)
    words = [os.environ.get("CC", own_compiler), linker_flags, configured.get("CFLAGS"), configured.get("CCSHARED")]
    words += map(os.environ.get, ("CPPFLAGS", "CFLAGS", "LDFLAGS"))
    return shlex.split(" ".join(filter(None, words)))


def _try_to_build(program: str, flags: list[str]) -> Found | None:
    """Compile and link a C program; return None if that fails."""
    with tempfile.TemporaryDirectory() as folder:
        source, rule = Path(folder, "probe.c"), Path(folder, "probe.d")
        source.write_text(program + "\n")
        command = [*_compiler_command(), "-I", sysconfig.get_path("include"), "-MD", "-MF", str(rule), "-Wl,--trace"]
        linked = _output_of([*command, str(source), "-o", str(source.with_suffix(".so")), *flags])
        if linked is None:
            return None
        # Some linkers print a line as `-lm (PATH)` or `PATH(MEMBER)`.
        read = [*prerequisites_in(rule.read_text()), *re.split(r"[()\n]", linked)]
    # The temporary files are gone by now.
    return Found(flags, sorted({name for name in read if os.path.isfile(name)}))


def prerequisites_in(rule: str) -> list[str]:
    """Return the files that a C compiler has read, from the rule for make that its option -MD writes."""
    words = re.findall(r"(?:\\[ #]|\S)+", rule.partition(": ")[2].replace("\\\n", " "))
    return [re.sub(r"\\([ #])", r"\1", word).replace("$$", "$") for word in words]


def _output_of(command: list[str]) -> str | None:
    """Return what a command prints, or None if it is missing or fails."""
    try:
        return subprocess.run(command, capture_output=True, text=True, errors="replace", check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        return None


def main(action: str) -> str | None:
    """Carry out an action of the command line; return the error, if there is one."""
    plan = make_plan()
    if action == "packages":
        print(*plan.packages)
    elif action == "notice":
        print(plan.notice())
    elif action == "describe":
        print(plan.compiler, plan.flags, sorted({file for files in plan.system_files.values() for file in files}))
    elif action == "require":
        return f"This build must have all compiled modules, but {plan.notice()}" if plan.obstacle else None
    elif action == "load":
        for name in plan.flags:
            try:
                import_module(name)
            except ImportError as error:
                return f"{name} cannot be loaded: {error}. {SWITCH_ADVICE}"
    else:
        return __doc__
    return None


if __name__ == "__main__":
    sys.exit(main(" ".join(sys.argv[1:])))
