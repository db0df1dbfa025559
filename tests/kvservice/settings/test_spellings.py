"""Every size and choice takes the spellings that people bring from Kubernetes, Redis and YAML."""

import pytest

from kvservice.cli.program import run_command
from kvservice.settings.config import SETTINGS, Config
from kvservice.settings.values import REDIS_WORDS, format_size


def value_of(field, text):
    return getattr(Config.model_validate({field: text}), field)


def test_every_size_takes_binary_units():
    for field, setting in SETTINGS.items():
        if setting.kind == "size":
            size = setting.default or 2**30
            for ending in ("i", "iB", "B"):
                assert value_of(field, format_size(size).upper().replace("B", ending)) == size, field


def test_every_choice_ignores_case():
    for field, setting in SETTINGS.items():
        for choice in setting.choices:
            assert value_of(field, choice.upper()) == choice


def test_cluster_enabled_keeps_the_spellings_of_a_switch():
    assert {value_of("cluster_enabled", no) for no in ("no", "Off", False, 0)} == {Config().cluster_enabled} == {"no"}
    assert {value_of("cluster_enabled", yes) for yes in ("true", "on", True, 1)} == {"yes"}


@pytest.mark.parametrize("source", ["flag", "variable", "file"])
def test_cluster_enabled_auto_is_refused_with_the_upgrade_step(capsys, monkeypatch, tmp_path, source):
    file = tmp_path / "redan.toml"
    file.write_text('cluster_enabled = "auto"')
    if source == "variable":
        monkeypatch.setenv("REDAN_CLUSTER_ENABLED", "Auto")
    flags = {"flag": ["--cluster-enabled", "auto"], "variable": [], "file": ["--config", str(file)]}[source]
    assert run_command(["config", "print", *flags]) == 2
    assert "set it to yes on every node before you upgrade" in capsys.readouterr().err


@pytest.mark.parametrize("field", REDIS_WORDS)
def test_choice_of_redis_is_answered_with_the_one_to_write(capsys, field):
    for word, meant in REDIS_WORDS[field].items():
        assert run_command(["config", "print", SETTINGS[field].flag, word.upper()]) == 2
        assert f"write {meant}." in capsys.readouterr().err
