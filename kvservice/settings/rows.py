"""The metadata of a setting (`Setting`), derived from its declaration in kvservice.settings.config.

Guarantees: `Setting` holds everything needed to name, document and format a setting, so nothing is declared twice.
Leaves to the caller: declaring the settings (kvservice.settings.config).
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, get_args, get_origin

from pydantic import BeforeValidator, PlainValidator
from pydantic.fields import FieldInfo

from kvservice.settings.values import (
    AUTO,
    EVENT_CLASSES,
    LABEL_CHARACTERS_MAX,
    format_addresses,
    format_members,
    format_size,
    format_switch,
    parse_addresses,
    parse_domain,
    parse_event_classes,
    parse_host_names,
    parse_integer,
    parse_label,
    parse_lines,
    parse_listening,
    parse_member_name,
    parse_members,
    parse_optional_address,
    parse_optional_file,
    parse_optional_listening,
    parse_permissions,
    parse_scorer,
    parse_size,
    parse_size_or_auto,
    parse_switch,
)

ENVIRONMENT_PREFIX: Final = "REDAN_"
SECRET_CHARACTERS_MAX: Final = 512  # Redis's limit for a password, and enough for any generated one


class SettingTraits(NamedTuple):
    """The attributes of a setting that a pydantic field has no place for."""

    section: str
    unit: str
    mutable: bool
    secret: bool
    aliases: tuple[str, ...]


class Setting(NamedTuple):
    """The metadata of one setting, as listed in `kvservice.settings.config.SETTINGS`."""

    field: str
    kind: str  # size, whole, switch, choice, address, …: see _kind_of
    default: object
    doc: str
    section: str
    unit: str
    least: int | None
    most: int | None
    choices: tuple[str, ...]
    mutable: bool
    secret: bool
    aliases: tuple[str, ...]

    @property
    def flag(self) -> str:
        """The flag of `redan serve`."""
        return "--" + self.field.replace("_", "-")

    @property
    def variable(self) -> str:
        """The environment variable."""
        return ENVIRONMENT_PREFIX + self.field.upper()

    @property
    def allowed(self) -> str:
        """A description of the allowed values, for help texts and error messages."""
        if self.choices:
            return "one of " + ", ".join(self.choices)
        if self.kind in ("size", "whole"):
            write = format_size if self.kind == "size" else str
            what = "a size" if self.kind == "size" else "a whole number"
            unit = f" ({self.unit})" if self.unit and self.kind == "whole" else ""
            if self.most is None:
                return f"{what} of at least {write(self.least or 0)}{unit}"
            return f"{what} from {write(self.least or 0)} to {write(self.most)}{unit}"
        return _ALLOWED_BY_KIND[self.kind]

    def format(self, value: object) -> str:
        """Format a value of this setting as text that parses back to the same value."""
        match self.kind:
            case "size or auto" if value is None:
                return AUTO
            case "size" | "size or auto":
                return format_size(int(str(value)))
            case "switch" if isinstance(value, bool):
                return format_switch(value)
            case "members" if isinstance(value, tuple):
                return format_members(value)
            case "addresses" if isinstance(value, tuple):
                return format_addresses(value)
            case "host names" if isinstance(value, tuple):
                return ",".join(value)
        return "" if value is None else str(value)


_ALLOWED_BY_KIND: Final[Mapping[str, str]] = {
    "switch": "yes or no",
    "size or auto": f"a size, or {AUTO}",
    "event classes": f"some of the letters {EVENT_CLASSES}, or nothing",
    "scorer": "BM25STD, or nothing",
    "listening": "host:port, or several with one port: host:port,host:port",
    "optional listening": "host:port, several with one port, or nothing",
    "host names": "name,…",
    "domain": "a DNS domain, or nothing",
    "label": f"one line of at most {LABEL_CHARACTERS_MAX} characters",
    "lines": "lines of text",
    "optional address": "host:port, or nothing",
    "addresses": "host:port,…",
    "members": "name=host:port,…",
    "permissions": "octal digits as chmod does, 0 to 777",
    "file": "the path of a file, or nothing",
    "name": "1 to 63 letters, digits, '.', '_' or '-'",
    "directory": "the path of a directory",
    "secret": f"at most {SECRET_CHARACTERS_MAX} characters",
}


def _kind_of(annotation: object, parser: object) -> str:
    """Return the type name of a setting, which follows from the parser in its annotation."""
    if get_origin(annotation) is Literal:
        return "choice"
    kinds: dict[object, str] = {
        parse_size: "size",
        parse_size_or_auto: "size or auto",
        parse_event_classes: "event classes",
        parse_scorer: "scorer",
        parse_integer: "whole",
        parse_switch: "switch",
        parse_listening: "listening",
        parse_optional_listening: "optional listening",
        parse_host_names: "host names",
        parse_domain: "domain",
        parse_label: "label",
        parse_lines: "lines",
        parse_optional_address: "optional address",
        parse_addresses: "addresses",
        parse_optional_file: "file",
        parse_members: "members",
        parse_permissions: "permissions",
        parse_member_name: "name",
    }
    return kinds.get(parser, "directory" if annotation is Path else "secret")


def row_of(field: str, declared: FieldInfo) -> Setting:
    """Build the metadata of a setting from its pydantic field."""
    extra = declared.json_schema_extra
    assert isinstance(extra, dict), f"{field} was not declared with _setting"
    traits: Any = extra["traits"]
    parser = next(
        (part.func for part in declared.metadata if isinstance(part, (BeforeValidator, PlainValidator))), None
    )
    bounds = {
        bound: getattr(part, bound) for part in declared.metadata for bound in ("ge", "le") if hasattr(part, bound)
    }
    kind = _kind_of(declared.annotation, parser)
    return Setting(
        field=field,
        kind=kind,
        default=declared.default,
        doc=declared.description or "",
        section=traits.section,
        unit=traits.unit,
        least=bounds.get("ge"),
        most=bounds.get("le"),
        choices=get_args(declared.annotation) if kind == "choice" else (),
        mutable=traits.mutable,
        secret=traits.secret,
        aliases=traits.aliases,
    )
