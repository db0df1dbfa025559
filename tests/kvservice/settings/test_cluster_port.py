"""A port without a host in cluster_addr, as the container image sets it."""

import pytest

from kvservice.settings.sources import ConfigError, load_config


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ({}, "127.0.0.1:6390"),
        ({"resp_addr": "[::]:6379"}, "[::]:6390"),
        ({"resp_addr": "10.0.0.1:7000,[::1]:7000"}, "10.0.0.1:6390,[::1]:6390"),
        ({"resp_addr": "[::]:6379", "cluster_addr": "127.0.0.1:7000"}, "127.0.0.1:7000"),
        ({"cluster_addr": ""}, "None"),
    ],
)
def test_cluster_port_without_host_listens_on_hosts_of_redis_port(flags, expected):
    assert str(load_config(flags, {"REDAN_CLUSTER_ADDR": "6390"}).config.cluster_addr) == expected


def test_cluster_port_can_be_a_number_in_toml_file(tmp_path):
    (tmp_path / "redan.toml").write_text("cluster_addr = 6390")
    assert str(load_config({}, {}, tmp_path / "redan.toml").config.cluster_addr) == "127.0.0.1:6390"


@pytest.mark.parametrize(
    ("flags", "named"), [({"resp_addr": "6379"}, "--resp-addr"), ({"cluster_addr": "65536"}, "--cluster-addr")]
)
def test_invalid_address_beside_cluster_port_is_reported_once(flags, named):
    with pytest.raises(ConfigError) as refused:
        load_config(flags, {"REDAN_CLUSTER_ADDR": "6390"})
    [problem] = refused.value.problems
    assert problem.startswith(named)
