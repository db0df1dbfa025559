"""How long a node takes its disk to need, and when it counts as hung."""

from unittest.mock import Mock

from replication.node import TICK_MS
from replication.sync_timer import HUNG_MS, RECENT_MS, SyncTimer
from tests.replication.fake_node import FakeNode


def test_disk_counts_as_hung_only_while_a_write_is_overdue():
    node = FakeNode()
    node.elect()
    node.driver.pass_ticks(HUNG_MS // TICK_MS)
    assert not node.driver.is_disk_hung
    node.propose()
    node.driver.pass_ticks(HUNG_MS // TICK_MS - 1)
    assert not node.driver.is_disk_hung
    node.propose()
    node.driver.tick()
    assert node.driver.is_disk_hung
    assert node.driver.syncs.recent_ms == HUNG_MS
    node.report_all()
    assert not node.driver.is_disk_hung


def test_duration_of_last_write_describes_disk_only_for_a_while():
    node = FakeNode()
    assert node.driver.syncs.recent_ms is None
    node.elect()
    node.propose()
    node.driver.pass_ticks(7)
    node.report_all()
    node.driver.pass_ticks(RECENT_MS // TICK_MS)
    assert node.driver.syncs.recent_ms == 7 * TICK_MS
    node.driver.tick()
    assert node.driver.syncs.recent_ms is None


def test_progress_within_a_write_resets_its_age():
    timer = SyncTimer(["a write"], lambda: 9, Mock(side_effect=[0, 1]))
    assert [timer.age_ms, timer.age_ms] == [9 * TICK_MS, 0]
