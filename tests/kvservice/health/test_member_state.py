"""What the console shows of each member: its memory, its links and the address of its own console."""

import pytest

from kvservice.health.report import Report
from kvservice.health.reporter import admin_address_of
from kvservice.settings.values import HostPort
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.harness.waiting import until
from tests.kvservice.health.test_alarms import cut, facts
from tests.kvservice.http.api.calling import http_of, url_of


@pytest.mark.parametrize(
    ("bound", "peer", "address"),
    [
        ("127.0.0.1", "127.0.0.1:7401", "127.0.0.1:7402"),
        ("127.0.0.1", "localhost:7401", "127.0.0.1:7402"),
        ("127.0.0.1", "n2.example:7401", ""),
        ("localhost", "192.0.2.2:7401", ""),
        ("192.0.2.9", "192.0.2.2:7401", "192.0.2.9:7402"),
        ("0.0.0.0", "n2.example:7401", "n2.example:7402"),
        ("::", "[2001:db8::2]:7401", "[2001:db8::2]:7402"),
        ("0.0.0.0", "0.0.0.0:7401", ""),
    ],
)
def test_node_advertises_its_admin_address_only_if_others_can_reach_it_there(bound, peer, address):
    assert admin_address_of(HostPort(bound, 7402), peer) == address


def test_web_console_served_over_tls_never_links_to_plain_http_console_of_another_node():
    plain, tls = {"admin_address": "h:1"}, {"admin_tls_address": "h:2"}
    reports = [Report(), Report(**plain), Report(**tls), Report(**plain, **tls)]
    assert [one.console_url(is_tls=True) for one in reports] == [None, None, "https://h:2/", "https://h:2/"]
    assert [one.console_url(is_tls=False) for one in reports] == [None, "http://h:1/", "https://h:2/", "http://h:1/"]


def test_member_is_reported_unreachable_if_it_is_silent_or_the_link_to_it_is_broken():
    seen = facts(4, gone="n4", n1=Report(hears=["n2", "n3"]), n2=Report(hears=["n1", "n3"]), **cut("n2 n3"))
    assert [seen.unreachable_from(member) for member in seen.members] == [
        ["n4"],
        ["n3", "n4"],
        ["n1", "n2", "n4"],
        None,
    ]


@pytest.mark.slow
def test_cluster_status_has_links_console_and_memory_of_each_member(tmp_path):
    cluster = ClusterProcesses(tmp_path, 2, "--leader-wait-ms", "20000")
    with cluster, http_of(cluster["n1"]) as http:
        store(cluster["n1"].client(), "key", "value")

        def reported():
            members = http.get("/v1/members").json()["members"]
            # A node's first report can precede the thread that reads its resident memory.
            return (
                all(
                    member["memory_bytes"] and member["resident_bytes"] and not member["unreachable"]
                    for member in members
                )
                and members
            )

        for member in until(reported, "both members to report their data"):
            assert (member["unreachable"], member["console_url"]) == ([], f"{url_of(cluster[member['name']])}/")
            assert member["resident_bytes"] > member["memory_bytes"]
