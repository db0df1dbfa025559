"""Parses and validates an s3://BUCKET/PREFIX target and the AWS_* variables, before any request is made.

Guarantees: it is an error if no source of credentials is configured, because the S3 library would then query the cloud
metadata address. Messages name variables and never show their values.
Leaves to the caller: the variables for roles and encryption, which obstore reads itself.
"""

from __future__ import annotations

import configparser
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from kvservice.backup.errors import UsageError
from kvservice.settings.written_text import bare, read_lines

KEY_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
ROLE_VARIABLES: Final = (
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    ("AWS_METADATA_ENDPOINT",),
)
"""Each row is a source of credentials when all of its variables are set."""
ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
PROFILES_BYTES_MAX: Final = 1 << 20
_ENDPOINT: Final = re.compile(r"https?://(?:[\w.-]+|\[[0-9a-fA-F:]+\])(?::(\d{1,5}))?(?:/[\w./~-]*)?", re.ASCII)


class S3Settings(NamedTuple):
    """The arguments of obstore's S3Store."""

    bucket: str
    prefix: str
    config: Any
    client_options: Any


def settings_of(target: str, environment: Mapping[str, str]) -> S3Settings:
    """Return the settings for a target that begins with s3://. Raises UsageError."""
    bucket, _, path = target[len("s3://") :].partition("/")
    folders = [folder for folder in path.split("/") if folder]
    if not re.fullmatch(r"\w[\w.-]*", bucket, re.ASCII) or "?" in path or {".", ".."} & set(folders):
        raise UsageError("write the target as s3://BUCKET/PREFIX; the server and the keys go into AWS_* variables")
    given = {name: bare(value) for name, value in environment.items() if name.startswith("AWS_") or name == "HOME"}
    config = _credentials(given)
    config["region"] = given.get("AWS_REGION") or given.get("AWS_DEFAULT_REGION") or "us-east-1"
    if not re.fullmatch(r"[\w-]+", config["region"], re.ASCII):
        raise UsageError("AWS_REGION is not the name of a region, such as eu-west-1")
    options: dict[str, object] = {}
    # An empty variable is refused: taking it as unset would send the keys and the backup to AWS.
    if variable := next((name for name in ENDPOINT_VARIABLES if name in given), None):
        found = _ENDPOINT.fullmatch(given[variable])
        if found is None or int(found[1] or 0) > 65535:
            raise UsageError(f"{variable} must be https://HOST[:PORT] or http://HOST[:PORT], without a password")
        config["aws_endpoint_url_s3"] = given[variable].rstrip("/")
        options["allow_http"] = given[variable].startswith("http:")
    if bundle := given.get("AWS_CA_BUNDLE"):
        try:
            options["root_certificate"] = Path(bundle).read_bytes()
        except OSError as error:
            raise UsageError(f"AWS_CA_BUNDLE: {bundle} cannot be read: {error.strerror}") from None
    return S3Settings(bucket, "/".join(folders), config, options)


def _credentials(given: Mapping[str, str]) -> dict[str, str]:
    """Return the access keys for obstore, or nothing if obstore is to obtain them through a role."""
    if not any(map(given.get, KEY_VARIABLES[:2])):
        if not given.get("AWS_PROFILE") and any(all(map(given.get, names)) for names in ROLE_VARIABLES):
            return {}
        given = _profile(given)
    if missing := [name for name in KEY_VARIABLES[:2] if not given.get(name)]:
        raise UsageError(
            f"no credentials for S3: set {' and '.join(missing)}; docs/reference/cli.md has the other ways"
        )
    keys = {name: given[name] for name in KEY_VARIABLES if given.get(name)}
    for name, value in keys.items():
        if not value.isprintable():
            raise UsageError(f"{name} contains a line break or a control character")
    return {name.lower(): value for name, value in keys.items()}


def _profile(given: Mapping[str, str]) -> dict[str, str]:
    """Return a profile of the shared credentials file, under the names of the variables."""
    named_file, named_profile = given.get("AWS_SHARED_CREDENTIALS_FILE"), given.get("AWS_PROFILE")
    path = os.path.expanduser(named_file or f"{given.get('HOME', '')}/.aws/credentials")
    profiles = configparser.ConfigParser(interpolation=None, strict=False)
    try:
        profiles.read_file(read_lines(path, PROFILES_BYTES_MAX))
        return {name.upper(): value for name, value in profiles[named_profile or "default"].items()}
    except configparser.Error, ValueError:
        raise UsageError(f"{path} is not a file of [profiles] with `name = value` lines") from None
    except OSError as error:
        problem = f"cannot be read: {error.strerror}"
    except KeyError:
        problem = f"has no profile [{named_profile or 'default'}]"
    if named_file or named_profile:
        raise UsageError(f"no credentials for S3: {path} {problem}")
    return {}
