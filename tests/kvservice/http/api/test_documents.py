"""The OpenAPI document and the HTTP examples in the manual are checked against a running node."""

import re
import subprocess

import pytest

from kvservice.http.api.routes import ROUTES
from tests.harness.process import ROOT, TIMEOUT_S
from tests.kvservice.http.api.calling import url_of

SCHEMATHESIS = ROOT / "build/console-tools/venv/bin/schemathesis"
EXAMPLE = re.compile(r"^\$ (.*\n(?: .*\n)*)((?:[^$`\n].*\n)*)", re.MULTILINE)
"""A command with its indented further lines, and what it prints."""


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.skipif(not SCHEMATHESIS.exists(), reason="needs `make console-tools`")
def test_http_responses_conform_to_openapi_document_under_schemathesis(node, resp, tmp_path):
    # A generated command must not stop the node or make it connect anywhere.
    rules = "on >secret ~* +@all -@dangerous -@blocking +info +slowlog +client|list +lastsave +bgsave"
    resp.execute_command("ACL", "SETUSER", "app", *rules.split())
    resp.config_set("requirepass", "another")
    for line in ("HSET 0 f v", "XADD greeting * f v", "ZADD z inf m"):
        resp.execute_command(*line.split())
    # The schema cannot list valid commands, so a request that matches it may be rejected. The ignored_auth check would
    # wait out the delay after each wrong password; instead, test_guards.py calls every route without a password.
    options = "--checks all --exclude-checks positive_data_acceptance,ignored_auth --phases examples,coverage,fuzzing"
    options += " --auth app:secret --max-examples 20 --generation-deterministic --suppress-health-check all"
    options += f" --generation-with-security-parameters false --request-timeout {TIMEOUT_S}"
    command = [SCHEMATHESIS, "run", f"{url_of(node)}/openapi.json", *options.split()]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    print(ended.stdout, ended.stderr)
    assert ended.returncode == 0
    assert f"Tested: {len(ROUTES)}" in ended.stdout


@pytest.mark.parametrize("page", ["reference/http.md", "guides/monitoring.md"])
def test_http_examples_in_manual_print_documented_output(node, resp, page):
    examples = EXAMPLE.findall((ROOT / "docs" / page).read_text())
    assert examples
    for line, expected in examples:
        assert "localhost:7402" in line
        command = ["bash", "-c", line.replace("localhost:7402", url_of(node))]
        printed = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=True).stdout
        assert re.fullmatch(re.escape(expected).replace("…", ".*"), printed), f"{line}{printed}"
