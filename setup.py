"""Build the compiled modules, and keep the client apart from the distribution `redan-client`.

Without a compiler, Python's headers or Cython the package is complete all the same: Python serves.
"""

import os
import re
import shutil
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_py import build_py

try:
    from Cython.Build import cythonize
except ImportError:
    cythonize = None

# Each has a twin in Python that gives the same answers; persistence/compiled.py chooses.
MODULES = (
    "kvservice.grpc.changes_compiled",
    "kvservice.grpc.front",
    "kvservice.commands.base.collections_compiled",
    "kvservice.rdb.lzf_compiled",
    "kvservice.rdb.compiled",
    "kvservice.gateway.front",
    "kvservice.state_machine.digest_compiled",
    "kvservice.keyspace.database_compiled",
    "kvservice.keyspace.expiry_times_compiled",
    "kvservice.state_machine.tables.history_compiled",
    "kvservice.state_machine.fast_path",
    "kvservice.state_machine.spec_table",
    "kvservice.protocol.bulk_strings",
    "kvservice.structures.entries_compiled",
    "kvservice.structures.packed",
    "kvservice.commands.geo.grid_compiled",
    "kvservice.commands.hyperloglog.registers_compiled",
    "kvservice.commands.streams.adding_compiled",
    "kvservice.commands.streams.groups_compiled",
    "kvservice.commands.strings.bits_compiled",
    "kvservice.commands.fast_cases_compiled",
    "kvservice.scripting.host_compiled",
    "kvservice.dispatch.scripts.commands_compiled",
    "replication.http2.compiled",
    "persistence.durable",
    "persistence.framing_compiled",
    "replication.wire_compiled",
)

# The libraries of a module. Without its headers (liblua5.1-0-dev, libnghttp2-dev, libssl-dev) the module is left out.
LIBRARIES = {
    "kvservice.scripting.host_compiled": ["lua5.1"],
    "kvservice.grpc.front": ["nghttp2"],
    "replication.http2.compiled": ["nghttp2", "ssl", "crypto"],
}

# Memory that is read as numbers and as texts is never taken for two. Fractions are rounded at each step, as in Python.
FLAGS = ["-O2", "-g0", "-fno-plt", "-fno-strict-aliasing", "-ffp-contract=off"]


def extensions() -> list[Extension]:
    """Return what is to be compiled; the C files go to build/."""
    if cythonize is None:
        return []
    sources = [
        Extension(
            name, [name.replace(".", os.sep) + ".pyx"], libraries=LIBRARIES.get(name, []), extra_compile_args=FLAGS
        )
        for name in MODULES
    ]
    compiled = cythonize(sources, build_dir=os.path.join("build", "cython"), language_level=3)
    for extension in compiled:
        # Only now, for cythonize drops it. What cannot be compiled is left out.
        extension.optional = True
    return compiled


def description() -> str:
    """Return README.md for the package's page, which has nothing that a link to another file could lead to."""
    return re.sub(r"!?\[([^]]+)]\((?!https?:)[^)]+\)", r"\1", Path("README.md").read_text(encoding="utf-8"))


class KeepClientApart(build_py):
    """Packages in which no file belongs to the distribution `redan-client` too, so that either may come and go.

    The client lies in kvservice/redan_client, and a module `redan_client` leads there. Where `redan-client` is there
    too, its package of that name comes first.
    """

    def run(self) -> None:
        """Put the packages into the build folder, and nothing that an earlier build left there."""
        if self.editable_mode:
            super().run()
            return
        built = Path(self.build_lib)
        shutil.rmtree(built, ignore_errors=True)
        super().run()
        (built / "redan_client").rename(built / "kvservice" / "redan_client")
        shutil.copy("clients/python/beside_server.py", built / "redan_client.py")


setup(
    ext_modules=extensions(),
    cmdclass={"build_py": KeepClientApart},
    options={"build_ext": {"parallel": os.cpu_count()}},
    long_description=description(),
    long_description_content_type="text/markdown",
)
