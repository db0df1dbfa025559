"""Background work grows with a growing backlog, and only then."""

from kvservice.keyspace.work_factor import WorkFactor


def test_background_work_does_not_speed_up_while_its_backlog_shrinks() -> None:
    work = WorkFactor(16)
    assert {work.for_backlog(backlog) for backlog in range(1_000_000, 0, -1000)} == {1}


def test_background_work_speeds_up_to_keep_its_backlog_bounded() -> None:
    work, backlog = WorkFactor(64), 0
    for _ in range(1000):
        backlog += 1000
        backlog = max(0, backlog - 50 * work.for_backlog(backlog))
        assert backlog < 5000


def test_speedup_of_background_work_is_capped_and_can_be_reset() -> None:
    work = WorkFactor(4)
    assert [work.for_backlog(backlog) for backlog in range(5)] == [1, 2, 4, 4, 4]
    work.reset()
    assert work.for_backlog(100) == 1


def test_background_work_exceeds_its_speed_limit_only_while_writers_outpace_it() -> None:
    work, backlog = WorkFactor(4, usual_work=50), 0
    for step in range(1, 1000):
        backlog += 100_000
        backlog = max(0, backlog - 50 * work.for_backlog(backlog, step * 100_000))
        assert backlog < 1_500_000
    assert work.for_backlog(backlog, step * 100_000) == 4
