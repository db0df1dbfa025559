"""Size limits that are not set follow those that are, and the memory budget."""

import pytest

from kvservice.node.memory_budget import MemoryBudget
from kvservice.settings.config import MB, Config

POD = {"process_memory_max": "1gb", "maxmemory": "512mb"}
CHART = {**POD, "query_buffer_bytes_max": "64mb", "output_buffer_bytes_max": "64mb"}


def config_of(settings):
    config = Config(**{"process_memory_max": "8gb", **settings})
    MemoryBudget(config)
    return config


def limits_in_mib(config):
    fields = ("value_bytes_max", "script_write_bytes_max", "output_buffer_bytes_max", "grpc_max_message_bytes")
    return tuple(getattr(config, field) // MB for field in fields)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, (64, 96, 256, 65)),
        (CHART, (24, 36, 64, 64)),
        ({"process_memory_max": "1120mb", "maxmemory": "512mb"}, (32, 48, 256, 64)),
        ({"process_memory_max": "256mb"}, (16, 24, 256, 64)),
        ({"query_buffer_bytes_max": "16mb"}, (16, 96, 256, 64)),
        ({"output_buffer_bytes_max": "64mb"}, (32, 96, 64, 64)),
        ({"output_buffer_bytes_max": "2mb"}, (2, 96, 2, 64)),
        ({"value_bytes_max": "1mb"}, (1, 96, 256, 64)),
        ({"value_bytes_max": "512mb"}, (512, 768, 513, 513)),
        ({**POD, "value_bytes_max": "64mb"}, (64, 96, 256, 65)),
        ({"script_write_bytes_max": "512mb", "grpc_max_message_bytes": "4mb"}, (64, 512, 256, 4)),
    ],
)
def test_size_limits_that_are_not_set_are_derived_from_other_limits_and_available_memory(settings, expected):
    assert limits_in_mib(config_of(settings)) == expected


def test_changing_unrelated_setting_does_not_alter_automatically_chosen_size_limits():
    config = config_of(CHART)
    config.change({"timeout": 5})
    assert limits_in_mib(config) == (24, 36, 64, 64)
    assert "value_bytes_max" not in config.model_fields_set, "that would turn large bitmaps off"


def test_changing_maximum_value_size_adjusts_the_size_limits_that_depend_on_it():
    config = config_of({})
    config.change({"value_bytes_max": "512mb"})
    assert limits_in_mib(config) == (512, 768, 513, 513)
    config.change({"value_bytes_max": "8mb"})
    assert limits_in_mib(config) == (8, 96, 256, 64)
