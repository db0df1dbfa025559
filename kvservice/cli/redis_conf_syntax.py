"""Parses a redis.conf, and the files that it includes, into directives.

Guarantees: quoting, letter case, `include` and paths relative to `dir` work as in Redis. A syntax error names the file
    and line number but not the text, which may contain a password.
Leaves to the caller: interpreting the directives (cli/redis_conf).
"""

import glob
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from kvservice.protocol.strict_parser import split_inline
from kvservice.settings.sources import ConfigError
from kvservice.settings.written_text import BYTE_ORDER_MARK, CONFIG_FILE_BYTES_MAX, read_lines

FILES_MAX: Final = 256
"""Far more than any conf.d holds, and small enough to stop a recursive include before Python's stack overflows."""
_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9._-]{0,99}")


class Directive(NamedTuple):
    """One line of the file; the name is in lower case."""

    name: str
    arguments: tuple[str, ...]
    place: str  # "redis.conf:12"

    @property
    def where(self) -> str:
        """The location and name of the directive, for messages."""
        return f"{self.place}: {self.name}"

    @property
    def value(self) -> str:
        """The only argument. Raises ConfigError if there are more."""
        if len(self.arguments) > 1:
            raise self.refusal("takes one value; quote a value with spaces, and give a comment a line of its own")
        return self.arguments[0]

    def refusal(self, reason: str) -> ConfigError:
        """Return a ConfigError about this line."""
        return ConfigError([f"{self.where}: {reason}"])


class RedisConf:
    """The directives of a file, in order. Raises ConfigError."""

    def __init__(self, path: Path) -> None:
        self.directives: list[Directive] = []
        self.directory = Path()
        """The base of relative paths. Redis changes its working directory at each `dir`."""
        self._file_count = 0
        self._read(path)
        if not self.directives:  # probably a failed copy, and starting without the file's password would be unsafe
            raise ConfigError([f"{path}: the file has no directive"])

    def _read(self, path: Path) -> None:
        self._file_count += 1
        for directive in _directives(path):
            if directive.name == "include":
                self._include(directive)
                continue
            if directive.name == "dir":
                self.directory /= directive.value
            self.directives.append(directive)

    def _include(self, directive: Directive) -> None:
        names = [directive.value]
        if set("*?[") & set(directive.value):
            names = sorted(glob.glob(directive.value, root_dir=self.directory))
        for name in names:
            if self._file_count >= FILES_MAX:
                raise directive.refusal(f"more than {FILES_MAX} files; does one include itself?")
            self._read(self.directory / name)


def _directives(path: Path) -> Iterator[Directive]:
    try:
        lines = read_lines(path, CONFIG_FILE_BYTES_MAX)
    except OSError as error:
        raise ConfigError([f"{path}: cannot be read: {error.strerror}"]) from None
    except ValueError as error:
        raise ConfigError([f"{path}: cannot be read: {error}"]) from None
    for number, written in enumerate(lines, start=1):
        # Concatenated files can have a byte-order mark in the middle.
        line = written.removeprefix(BYTE_ORDER_MARK).strip()
        if line and not line.startswith("#"):
            yield _directive(line, f"{path}:{number}")


def _directive(line: str, place: str) -> Directive:
    words = split_inline(line.encode())
    if words is None:
        raise ConfigError([f"{place}: unbalanced quotes"])
    if any(b"\0" in word for word in words):
        raise ConfigError([f"{place}: the line holds a zero byte"])
    try:
        name, *arguments = (word.decode() for word in words)
    except UnicodeDecodeError:
        raise ConfigError([f"{place}: a \\x escape makes a value that is not UTF-8"]) from None
    if arguments[:1] == ["="]:
        raise ConfigError([f"{place}: a redis.conf has no '='; give a TOML file with --config"])
    # `save` is the only directive that Redis takes without a value.
    if not _NAME.fullmatch(name) or not (arguments or name.lower() == "save"):
        raise ConfigError([f"{place}: not a directive; write a name, a plain space and the value"])
    return Directive(name.lower(), tuple(arguments), place)
