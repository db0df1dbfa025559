"""Build the compiled modules, and package the client so that it shares no file with the distribution `redan-client`.

compiled_modules.py says which modules this machine can build. The others are left out, because each has a Python
fallback. An error in a module that can be built fails the build. build_inputs.py says which modules are up to date.
"""

import gc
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

from build_inputs import C_FILES, binary_of, c_file_of
from compiled_modules import SHARED_MODULE, SWITCH_ADVICE, Plan, make_plan, prerequisites_in

PACKAGES = ("kvservice", "replication", "persistence")
FLAGS = [
    "-g0",
    "-fno-plt",
    # The modules access the same memory through pointers of different types, which strict aliasing forbids.
    "-fno-strict-aliasing",
    # No fused multiply-add: floating-point results must be rounded after each operation, as they are in Python.
    "-ffp-contract=off",
    # Otherwise a function that this Python or C library lacks would only be noticed when the module is loaded.
    "-Werror=implicit-function-declaration",
]
# These modules get -O2, because they loop over bytes and numbers, or run for each command of a pipeline. The others
# get -O1: they are mostly calls into Python, which -O2 takes twice as long to compile and hardly speeds up.
FULLY_OPTIMIZED = (
    "kvservice.commands.fast_cases_compiled",
    "kvservice.commands.geo.grid_compiled",
    "kvservice.commands.hyperloglog.registers_compiled",
    "kvservice.commands.strings.bits_compiled",
    "kvservice.gateway.front",
    "kvservice.keyspace.database_compiled",
    "kvservice.rdb.lzf",
    "kvservice.scripting.host",
    "kvservice.search.vectors_compiled",
    "kvservice.state_machine.spec_table",
    "replication.http2.compiled",
)
# gcc limits inlining by the size of the module, which is small without Cython's helper functions.
FULL_OPTIMIZATION = ["-O2", "--param=inline-unit-growth=100"]
CYTHON_OPTIONS = {
    "language_level": 3,
    # Nothing pickles the compiled classes.
    "compiler_directives": {"auto_pickle": False},
    "shared_utility_qualified_name": SHARED_MODULE,
}


def extensions(plan: Plan) -> list[Extension]:
    """Translate the modules that can be built to C files in build/, and return them."""
    if plan.obstacle:
        print(f"redan: {plan.notice()}", file=sys.stderr)
    if not plan.flags:
        return []
    flags_of = plan.flags | {SHARED_MODULE: []}
    translate(list(flags_of))
    modules = [
        Extension(
            name,
            [str(c_file_of(name).path)],
            include_dirs=[str(source_of(name).parent)],
            extra_compile_args=[
                *(FULL_OPTIMIZATION if name in FULLY_OPTIMIZED else ["-O1"]),
                *FLAGS,
                *(flag for flag in flags if not flag.startswith(("-l", "-L", "-Wl,"))),
            ],
            extra_link_args=flags,
        )
        for name, flags in flags_of.items()
    ]
    # Compile the largest modules first, so that the parallel build does not end with one long job and idle cores.
    return sorted(modules, key=lambda extension: os.path.getsize(extension.sources[0]), reverse=True)


def source_of(module: str) -> Path:
    """Return the .pyx file of a module."""
    return Path(*module.split(".")).with_suffix(".pyx")


def translate(modules: list[str]) -> None:
    """Write the C files of the modules whose Cython sources have changed."""
    import Cython
    from Cython.Build import cythonize
    from Cython.Build.Dependencies import create_dependency_tree
    from Cython.Compiler.Errors import CompileError

    # A new .pxd file changes a module that has not read it before.
    declarations = sorted(str(path) for package in PACKAGES for path in Path(package).rglob("*.pxd"))
    settings = (Cython.__version__, CYTHON_OPTIONS, declarations)
    changed = [name for name in modules if not c_file_of(name).is_current(settings)]
    if not changed:
        return
    for name in changed:
        c_file_of(name).begin()
    # The shared module has no source, so Cython is told where to write it, below its build folder.
    sources = {name: source_of(name).with_suffix(".c" if name == SHARED_MODULE else ".pyx") for name in changed}
    # Cython builds large trees of objects, and would spend a good part of its time in the garbage collector.
    gc.set_threshold(100_000)
    try:
        cythonize(
            [Extension(name, [str(source)]) for name, source in sources.items()],
            build_dir=str(C_FILES),
            nthreads=os.cpu_count() or 1,
            **CYTHON_OPTIONS,
        )
    except CompileError as error:
        sys.exit(f"redan: Cython cannot translate {error}. {SWITCH_ADVICE}")
    finally:
        # Cython copies headers beside the C files, where they would hide later changes of the originals.
        for header in C_FILES.rglob("*.h"):
            header.unlink()
    for name, source in sources.items():
        read = () if name == SHARED_MODULE else create_dependency_tree().all_dependencies(str(source))
        # Cython's version stands for its own files, which lie elsewhere in each isolated build.
        own = [file for file in read if not Path(file).resolve().is_relative_to(Path(Cython.__file__).resolve().parent)]
        c_file_of(name).finish(settings, map(os.path.relpath, own))


class CompileChanged(build_ext):
    """Compiles the modules whose inputs have changed, in parallel.

    It starts no further module after an error, so that the error is printed last.
    """

    command_name = "build_ext"
    """The name under which setuptools looks up the options."""
    has_failed = False
    plan: Plan

    def build_extension(self, extension: Extension) -> None:
        """Compile and link one module, unless an earlier build in this folder has done so from the same inputs."""
        if self.has_failed:
            return
        built = Path(self.get_ext_fullpath(extension.name))
        kept = binary_of(extension.name, built.name)
        system_files = self.plan.system_files[extension.name]
        flags = (self.compiler.compiler_so, self.compiler.linker_so, self.compiler.include_dirs)
        settings = (self.plan.compiler, flags, extension.extra_compile_args, extension.extra_link_args, system_files)
        if kept.is_current(settings):
            built.parent.mkdir(parents=True, exist_ok=True)
            # A running node may have mapped the file, so it must be replaced and not overwritten.
            built.unlink(missing_ok=True)
            shutil.copy(kept.path, built)
            return
        kept.begin()
        rule = kept.path.with_suffix(".d")
        extension.extra_compile_args = [*extension.extra_compile_args, "-MD", "-MF", str(rule)]
        try:
            super().build_extension(extension)
        except CCompilerError as error:
            self.has_failed = True
            raise CCompilerError(f"{extension.name} does not compile. {SWITCH_ADVICE}") from error
        shutil.copy(built, kept.path)
        kept.finish(settings, [*system_files, *prerequisites_in(rule.read_text())])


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
    CompileChanged.plan = make_plan()
    setup(
        ext_modules=extensions(CompileChanged.plan),
        cmdclass={"build_ext": CompileChanged, "build_py": KeepClientApart},
        # `force` turns off setuptools' timestamp check, which misses changes to C headers and flags.
        options={"build_ext": {"parallel": os.cpu_count(), "force": True}},
        long_description=description(),
        long_description_content_type="text/markdown",
    )
