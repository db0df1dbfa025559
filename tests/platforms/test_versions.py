"""The server allows no version of a dependency that is older than the tested one."""

from tests.harness.process import ROOT
from tests.platforms.lowest import lowest_versions


def test_lower_bounds_of_the_server_and_of_its_build_are_the_locked_versions():
    locked = {line for lock in ROOT.glob("requirements*.lock") for line in lock.read_text().splitlines()}
    assert {*lowest_versions(ROOT), *lowest_versions(ROOT, "build-system", "requires")} - locked == set()
