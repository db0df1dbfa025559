"""Build the compiled modules, and package the client so that it shares no file with the distribution `redan-client`.

compiled_modules.py says which modules this machine can build. The others are left out, because each has a Python
fallback. An error in a module that can be built fails the build.
"""

import os
import re
import shutil
import sys
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py
from setuptools.errors import CCompilerError

# A build backend runs this file without its folder in sys.path.
sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

from compiled_modules import SWITCH_ADVICE, make_plan

FLAGS = [
    "-O2",
    "-g0",
    "-fno-plt",
    # The modules access the same memory through pointers of different types, which strict aliasing forbids.
    "-fno-strict-aliasing",
    # No fused multiply-add: floating-point results must be rounded after each operation, as they are in Python.
    "-ffp-contract=off",
    # Otherwise a function that this Python or C library lacks would only be noticed when the module is loaded.
    "-Werror=implicit-function-declaration",
]


def extensions() -> list[Extension]:
    """Translate the modules that can be built to C files in build/, and return them."""
    plan = make_plan()
    if plan.obstacle:
        print(f"redan: {plan.notice()}", file=sys.stderr)
    if not plan.flags:
        return []
    from Cython.Build import cythonize
    from Cython.Compiler.Errors import CompileError

    sources = [
        Extension(
            name,
            [name.replace(".", os.sep) + ".pyx"],
            extra_compile_args=FLAGS + [flag for flag in flags if not flag.startswith(("-l", "-L", "-Wl,"))],
            extra_link_args=flags,
        )
        for name, flags in plan.flags.items()
    ]
    try:
        translated = cythonize(
            sources, build_dir=os.path.join("build", "cython"), language_level=3, nthreads=os.cpu_count() or 1
        )
    except CompileError as error:
        sys.exit(f"redan: Cython cannot translate {error}. {SWITCH_ADVICE}")
    # Compile the largest modules first, so that the parallel build does not end with one long job and idle cores.
    return sorted(translated, key=lambda extension: os.path.getsize(extension.sources[0]), reverse=True)


class StopAtFirstError(build_ext):
    """Compiles the modules in parallel, and starts no further module after an error, so the error is printed last."""

    command_name = "build_ext"
    """The name under which setuptools looks up the options."""
    has_failed = False

    def build_extension(self, extension: Extension) -> None:
        """Compile and link one module."""
        if self.has_failed:
            return
        try:
            super().build_extension(extension)
        except CCompilerError as error:
            self.has_failed = True
            raise CCompilerError(f"{extension.name} does not compile. {SWITCH_ADVICE}") from error


def description() -> str:
    """Return README.md for the package's PyPI page, with relative links, which would break there, as plain text."""
    return re.sub(r"!?\[([^]]+)]\((?!https?:)[^)]+\)", r"\1", Path("README.md").read_text(encoding="utf-8"))


class KeepClientApart(build_py):
    """Packages the Python client so that this distribution shares no file with the distribution `redan-client`.

    Either distribution can then be installed or removed without breaking the other. The client is moved to
    kvservice/redan_client, and a module redan_client.py redirects imports there. If `redan-client` is installed too,
    Python imports its package instead of that module.
    """

    def run(self) -> None:
        """Empty the build folder, copy the packages into it, and move the client."""
        if self.editable_mode:
            super().run()
            return
        built = Path(self.build_lib)
        shutil.rmtree(built, ignore_errors=True)
        super().run()
        (built / "redan_client").rename(built / "kvservice" / "redan_client")
        shutil.copy("clients/python/beside_server.py", built / "redan_client.py")


# Cython's worker processes may import this file, and must not run setup() again.
if __name__ == "__main__":
    setup(
        ext_modules=extensions(),
        cmdclass={"build_ext": StopAtFirstError, "build_py": KeepClientApart},
        # `force` recompiles everything, because setuptools' timestamp check misses changes to C headers and flags.
        options={"build_ext": {"parallel": os.cpu_count(), "force": True}},
        long_description=description(),
        long_description_content_type="text/markdown",
    )
