"""Checks the extra flags for the nodes of a local cluster, before any node is started or any file is written."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvservice.cli.local_cluster import FIRST_PORTS, LISTENERS, LocalNode
from kvservice.cli.serve import given_in
from kvservice.cli.setting_flags import load_given
from kvservice.security.certificates import check_certificates
from kvservice.settings.config import SETTINGS, Config
from kvservice.settings.sources import ConfigError

OWN_FLAGS: Final = ("--nodes", "--shards", "--dir")
"""Those of `redan dev`."""


def checked_settings(arguments: Sequence[str], nodes: int) -> Config:
    """Return the settings of a node with these extra flags, but not with its real ports. Raises ConfigError."""
    node = LocalNode("n1", Path("n1"), {one: FIRST_PORTS[one] for one in LISTENERS})
    # Without a list of members, any name and peer address are valid. The flag also overrides the environment.
    flags = [*node.own_flags(), "--initial-cluster", "", *arguments]
    loaded = load_given(given_in(flags), os.environ, OWN_FLAGS)
    check_certificates(loaded)
    shared = [SETTINGS[field].flag for field in given_in(arguments) if _must_differ(field, loaded.config)]
    if shared and nodes > 1:
        raise ConfigError([f"{flag}: {nodes} nodes cannot share one value; leave it out" for flag in shared])
    return loaded.config


def _must_differ(field: str, config: Config) -> bool:
    if field in SETTINGS and SETTINGS[field].kind.endswith("listening"):
        return bool(getattr(getattr(config, field), "port", 0))
    return field in ("name", "data_dir")
