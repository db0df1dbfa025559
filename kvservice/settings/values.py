"""Parsers and formatters for the value types of settings.

Guarantees: a parser accepts what TOML, an environment variable or a flag can hold (`str`, `int`, `bool`). It returns
    the typed value, or raises a `ValueError` that says what is allowed. The output of `str(value)` or `format_*` parses
    back to the same value.
Leaves to the caller: the bounds of a particular setting (kvservice.settings.config), and naming the source in errors.
Reference: Redis `memtoull` for sizes ("64mb" = 64 * 1024 * 1024, "64m" = 64 * 1000 * 1000).
"""

import ipaddress
import re
from pathlib import Path
from typing import NamedTuple

# As in Redis, "k" is 1000 and "kb" is 1024. Kubernetes writes the latter as "Ki", and others as "KiB".
SIZE_UNITS: dict[str, int] = {"": 1, "b": 1} | {
    letter + ending: (1024 if ending else 1000) ** power
    for power, letter in enumerate("kmg", 1)
    for ending in ("", "b", "i", "ib")
}
REDIS_WORDS = {
    "log_level": {"verbose": "info", "notice": "info", "nothing": "error"},
    "fsync": {"everysec": "interval", "no": "os"},
}
"""For some settings, the choices of Redis and the closest one here."""
AUTO = "auto"
LABEL_CHARACTERS_MAX = 100
EVENT_CLASSES = "Ag$lshzxeKEtmdn"
_SIZE = re.compile(r"([0-9]{1,19})([a-z]*)")
_INTEGER = re.compile(r"[+-]?[0-9]{1,19}")
_TRUE = frozenset({"yes", "true", "on", "1"})
_FALSE = frozenset({"no", "false", "off", "0"})
_HOST_NAME = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_.-]{0,252}[A-Za-z0-9_.])?")
_PERMISSIONS = re.compile(r"0*[0-7]{1,3}")
_MEMBER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


class HostPort(NamedTuple):
    """A TCP address; port 0 asks the kernel for a free port."""

    host: str
    port: int
    others: tuple[str, ...] = ()
    """Additional hosts that a listener binds to, with the same port."""

    @property
    def hosts(self) -> tuple[str, ...]:
        """All hosts."""
        return (self.host, *self.others)

    @property
    def first(self) -> HostPort:
        """The first address, which is the one advertised to others."""
        return HostPort(self.host, self.port)

    def __str__(self) -> str:
        return ",".join(f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}" for host in self.hosts)


class ClusterMember(NamedTuple):
    """One member of the first configuration: its node name and peer address."""

    name: str
    address: HostPort

    def __str__(self) -> str:
        return f"{self.name}={self.address}"


def parse_size(value: object) -> int:
    """Read a number of bytes: 65536, "64kb", "1gb" as Redis reads them, and "1Gi" or "1GiB"."""
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if isinstance(value, str):
        found = _SIZE.fullmatch(value.strip().lower())
        if found is not None and found[2] in SIZE_UNITS:
            return int(found[1]) * SIZE_UNITS[found[2]]
    raise ValueError("not a size; write bytes as 1048576, or with a unit: 64kb, 16mb, 1gb")


def parse_size_or_auto(value: object) -> int | None:
    """Read a number of bytes, or auto, which is None."""
    return None if value is None or str(value).strip().lower() == AUTO else parse_size(value)


def parse_event_classes(value: object) -> str:
    """Read the letters of Redis's notify-keyspace-events."""
    if isinstance(value, str) and set(value) <= set(EVENT_CLASSES):
        return value
    raise ValueError(f"only the letters {EVENT_CLASSES} name classes of events")


def parse_scorer(value: object) -> str:
    """Read the name of a scorer of text queries, or nothing."""
    if isinstance(value, str) and value.upper() in ("", "BM25STD"):
        return value.upper()
    raise ValueError("BM25STD is the only scorer")


def format_size(size: int) -> str:
    """Write a number of bytes with the largest unit that divides it."""
    for unit in ("gb", "mb", "kb"):
        factor = SIZE_UNITS[unit]
        if size >= factor and size % factor == 0:
            return f"{size // factor}{unit}"
    return str(size)


def parse_integer(value: object) -> int:
    """Read a whole number."""
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if isinstance(value, str) and _INTEGER.fullmatch(value.strip()):
        return int(value)
    raise ValueError("not a whole number")


def parse_switch(value: object) -> bool:
    """Read yes or no; true/false, on/off and 1/0 mean the same."""
    if isinstance(value, bool):
        return value
    word = str(value).strip().lower()
    if word in _TRUE:
        return True
    if word in _FALSE:
        return False
    raise ValueError("must be yes or no")


def parse_choice(value: object) -> object:
    """Return a choice as it is declared: in lower case, and with yes or no for a boolean of TOML or YAML."""
    if isinstance(value, bool):
        return format_switch(value)
    return value.strip().lower() if isinstance(value, str) else value


def parse_certificate_field(value: object) -> object:
    """Read tls_auth_clients_user. YAML turns its off into a boolean."""
    word = parse_choice(value)
    return "CN" if word == "cn" else "off" if word in ("no", "false") else word


def parse_cluster_mode(value: object) -> object:
    """Read cluster_enabled: any spelling of yes or no, or never."""
    if parse_choice(value) == "auto":
        raise ValueError(
            "auto has been removed. For ordinary Redis clients, leave the setting out. For Redis Cluster clients, set "
            "it to yes on every node before you upgrade, or give them a port of their own with cluster_addr"
        )
    return parse_switch_or_auto(value)


def parse_switch_or_auto(value: object) -> object:
    """Read auto, or any spelling of yes or no."""
    try:
        return format_switch(parse_switch(value))
    except ValueError:
        return parse_choice(value)


def format_switch(on: bool) -> str:
    """Write yes or no, as Redis does."""
    return "yes" if on else "no"


ANY_HOSTS = ("0.0.0.0", "::")


def parse_address(value: object) -> HostPort:
    """Parse host:port, with an IPv6 host in brackets. An empty host is an error; it does not mean "all"."""
    if isinstance(value, HostPort):
        return value
    text = value.strip() if isinstance(value, str) else ""
    if "://" in text:
        plain = re.split(r"[/?#]", text.partition("://")[2].rpartition("@")[2])[0]
        raise ValueError(f"a URL; write only {plain if re.fullmatch(r'.+:[0-9]+', plain) else 'host:port'}")
    host, colon, port = text.rpartition(":")
    if not colon or not re.fullmatch(r"[0-9]{1,5}", port) or int(port) > 65535:
        raise ValueError("not an address; write host:port with a port of 0 to 65535, for example 127.0.0.1:6379")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        try:
            ipaddress.IPv6Address(host)
        except ValueError as error:
            raise ValueError("not an IPv6 address between the brackets") from error
    elif not _HOST_NAME.fullmatch(host):
        raise ValueError("not an address; the host must be a name, an IPv4 address or an IPv6 address in brackets")
    return HostPort(host, int(port))


def parse_listening(value: object) -> HostPort:
    """Parse the addresses of a listener, host:port,…, which must all have the same port."""
    if isinstance(value, HostPort):
        return value
    addresses = [parse_address(part) for part in str(value).split(",")]
    if len({address.port for address in addresses}) > 1:
        raise ValueError("several ports; all addresses of a listener must have the same port")
    host, *others = dict.fromkeys(address.host for address in addresses)
    return HostPort(host, addresses[0].port, tuple(others))


def parse_optional_listening(value: object) -> HostPort | None:
    """Parse the addresses of a listener that an empty value disables."""
    return None if value is None or value == "" else parse_listening(value)


def is_reachable(address: HostPort) -> bool:
    """Return whether others can connect to an address, which excludes wildcard hosts and port 0."""
    return bool(address.port) and address.host not in ANY_HOSTS


def parse_reachable_address(value: object) -> HostPort:
    """Parse a host:port that others connect to."""
    address = parse_address(value)
    if not is_reachable(address):
        raise ValueError("an address that others cannot connect to; name a host, and a port of 1 to 65535")
    return address


def parse_optional_address(value: object) -> HostPort | None:
    """Parse a host:port that others connect to; return None for an empty value."""
    if value is None or (isinstance(value, str) and not value.strip()):
        return None
    return parse_reachable_address(value)


def parse_addresses(value: object) -> tuple[HostPort, ...]:
    """Parse host:port,… that others connect to, and drop duplicates."""
    if isinstance(value, tuple):
        return tuple(parse_reachable_address(part) for part in value)
    if not isinstance(value, str):
        raise ValueError("not a list of addresses; write host:port,host:port")
    return tuple(dict.fromkeys(parse_reachable_address(part) for part in value.split(",") if part.strip()))


def format_addresses(addresses: tuple[HostPort, ...]) -> str:
    """Write addresses as `parse_addresses` reads them."""
    return ",".join(map(str, addresses))


def parse_host_names(value: object) -> tuple[str, ...]:
    """Parse name,… into lower case, and drop duplicates."""
    parts = value if isinstance(value, (tuple, list)) else str(value).split(",")
    names = [name for part in parts if (name := str(part).strip().lower().removesuffix("."))]
    if not all(map(_HOST_NAME.fullmatch, names)):
        raise ValueError("not a list of host names; write name,name without a scheme or a port")
    return tuple(dict.fromkeys(names))


def parse_domain(value: object) -> str:
    """Parse a DNS domain, which may be empty. A final dot is kept: it stops the resolver from appending others."""
    text = str(value).strip()
    if text and not _HOST_NAME.fullmatch(text):
        raise ValueError("not a domain; write it as example.com, without a leading dot or a port")
    return text


def parse_lines(value: object) -> str:
    """Accept text of any number of lines."""
    if not isinstance(value, str):
        raise ValueError("it is not text")
    return value


def parse_label(value: object) -> str:
    """Read a short text that is shown to people."""
    text = str(value).strip()
    if len(text) > LABEL_CHARACTERS_MAX or not text.isprintable():
        raise ValueError(f"not a label; write one line of at most {LABEL_CHARACTERS_MAX} characters")
    return text


def parse_optional_file(value: object) -> Path | None:
    """Parse a file path, or return None for an empty value. Does not check that the file exists."""
    if value is None or (isinstance(value, str) and not value.strip()):
        return None
    if isinstance(value, (str, Path)):
        return Path(value)
    raise ValueError("not a path")


def parse_permissions(value: object) -> str:
    """Read permissions of a file as chmod takes them, in octal digits; return them without leading zeros."""
    text = str(value).strip()
    if isinstance(value, bool) or not _PERMISSIONS.fullmatch(text):
        raise ValueError("not a file mode; use octal digits from 0 to 777, as for chmod")
    return text.lstrip("0") or "0"


def parse_member_name(value: object) -> str:
    """Parse a node name, which must be usable in a DNS name, a file name and a metric label."""
    if isinstance(value, str) and _MEMBER_NAME.fullmatch(value):
        return value
    raise ValueError("not a node name; use 1 to 63 letters, digits, '.', '_' or '-', the first a letter or a digit")


def parse_members(value: object) -> tuple[ClusterMember, ...]:
    """Parse name=host:port,…; names and addresses must be unique."""
    if isinstance(value, tuple) and all(isinstance(member, ClusterMember) for member in value):
        return value
    if not isinstance(value, str):
        raise ValueError("not a list of members; write n1=host:port,n2=host:port")
    members: list[ClusterMember] = []
    for part in filter(None, (piece.strip() for piece in value.split(","))):
        name, equals, address = part.partition("=")
        if not equals:
            raise ValueError(f"{part!r} is not a member; write name=host:port")
        try:
            members.append(ClusterMember(parse_member_name(name), parse_reachable_address(address)))
        except ValueError as error:
            raise ValueError(f"{part!r}: {error}") from error
    for kind, values in (("name", [member.name for member in members]), ("address", [str(m.address) for m in members])):
        for value in values:
            if values.count(value) > 1:
                raise ValueError(f"the {kind} {value} is listed twice")
    return tuple(members)


def format_members(members: tuple[ClusterMember, ...]) -> str:
    """Write members as `parse_members` reads them."""
    return ",".join(str(member) for member in members)
