"""Background work grows with a growing backlog, and only then."""

from kvservice.keyspace.work_factor import WorkFactor


def test_a_shrinking_backlog_is_cleared_in_steps_of_the_usual_size() -> None:
    work = WorkFactor(16)
    assert {work.for_backlog(backlog) for backlog in range(1_000_000, 0, -1000)} == {1}


def test_the_backlog_of_a_fast_writer_stays_bounded() -> None:
    work, backlog = WorkFactor(64), 0
    for _ in range(1000):
        backlog += 1000
        backlog = max(0, backlog - 50 * work.for_backlog(backlog))
        assert backlog < 5000


def test_the_factor_has_a_bound_and_starts_again_after_a_reset() -> None:
    work = WorkFactor(4)
    assert [work.for_backlog(backlog) for backlog in range(5)] == [1, 2, 4, 4, 4]
    work.reset()
    assert work.for_backlog(100) == 1
