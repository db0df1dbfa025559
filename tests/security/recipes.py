"""The ways to start a node that the repository documents, each as the settings that it gives."""

import re
import tomllib

import yaml

from tests.harness.process import ROOT

DEPLOY = ROOT / "deploy"
DOCUMENTS = (
    *("*.md", "docs/**/*.md", "clients/*/README.md", "helm/redan/*.md"),
    *("Dockerfile", "deploy/systemd/*", "kvservice/cli/*.py"),
)


def variables_in(text):
    return {name.lower(): value for name, value in re.findall(r"REDAN_(\w+)=(\S+)", text)}


def found_in_documents(pattern):
    """Yield the place and the text of each match, with continued lines joined."""
    for path in sorted(path for files in DOCUMENTS for path in ROOT.glob(files)):
        text = re.sub(r"\\\n#?", " ", path.read_text())
        for number, match in enumerate(re.findall(pattern, text), 1):
            yield f"{path.relative_to(ROOT)} {number}", match


def docker_runs():
    """Return the settings on each `docker run` line."""
    return {place: variables_in(line) for place, line in found_in_documents(r"(?:docker|podman) run [^`\n]+")}


def recipes():
    """Yield the name and the settings of each, except for the chart."""
    image = variables_in(" ".join(line for _, line in found_in_documents(r"(?m)^ENV .*")))
    assert "peer_addr" in image
    for place, settings in docker_runs().items():
        yield f"docker run in {place}", image | settings
    for place, line in found_in_documents(r"(?:REDAN_\S+ )*redan serve [^`\n]+"):
        flags = {name.replace("-", "_"): value for name, value in re.findall(r"--([a-z-]+)[ =]([^-\s]\S*)", line)}
        yield f"redan serve in {place}", variables_in(line) | flags
    for place, block in found_in_documents(r"(?s)```toml\n(.*?)```"):
        yield f"TOML in {place}", tomllib.loads(block)
    yield "redan.toml", tomllib.loads((DEPLOY / "redan.toml").read_text())
    for path in (DEPLOY / ".env.example", *sorted(DEPLOY.glob("systemd/*"))):
        yield path.name, variables_in(re.sub(r"(?m)^#.*", "", path.read_text()))
    base = services_of(DEPLOY / "compose.yaml")
    for path in (DEPLOY / "compose.yaml", *sorted(DEPLOY.glob("compose/*.yaml"))):
        for name, service in services_of(path).items():
            if (base.get(name, {}) | service).get("image") == "redan":
                variables = base.get(name, {}).get("environment", {}) | service.get("environment", {})
                settings = {key.removeprefix("REDAN_").lower(): value for key, value in variables.items()}
                yield f"{name} in {path.name}", image | settings


def services_of(path):
    return yaml.safe_load(path.read_text().replace("!override", ""))["services"]
