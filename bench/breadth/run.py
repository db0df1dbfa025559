"""The options of one run, and the rows that it has found."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from statistics import median
from typing import Final, NamedTuple

from bench.breadth.jobs import COMMON
from bench.breadth.meter import Meter
from bench.breadth.servers import CaseError, Servers
from bench.lib.experiment import Table, progress

KEYS_MAX: Final = 10_000_000


class Labels(NamedTuple):
    """What a row has measured."""

    part: str
    shape: str
    family: str
    case: str
    use: str
    unit: str
    against: str


class Row(NamedTuple):
    """The medians of Redan and of the other side, and the median of their ratios within a round."""

    labels: Labels
    redan: float
    other: float
    ratio: float


@dataclass
class Run:
    """One run."""

    only: str
    """A regular expression for the names of cases."""
    is_common_only: bool
    rounds: int
    round_seconds: float
    keys: int = KEYS_MAX
    rows: list[Row] = field(default_factory=list)
    tables: list[Table] = field(default_factory=list)
    """The results that compare nothing."""
    failures: list[str] = field(default_factory=list)

    def wants(self, name: str, use: str = COMMON) -> bool:
        return bool(re.search(self.only, name)) and (use == COMMON or not self.is_common_only)

    def meter(self, *servers: Servers) -> Meter:
        return Meter(servers, self.rounds, self.round_seconds)

    def add(self, labels: Labels, ours: Sequence[float], theirs: Sequence[float]) -> None:
        """Record and print a row, from the figures of each round."""
        ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
        self.rows.append(Row(labels, median(ours), median(theirs), median(ratios)))
        progress("\t".join([*labels, *(f"{figure:.2f}" for figure in self.rows[-1][1:])]))

    @contextmanager
    def attempt(self, name: str, meter: Meter | None = None) -> Iterator[ExitStack]:
        """Record a failure of one case, and go on with the next."""
        try:
            with ExitStack() as stack:
                yield stack
        except CaseError as error:
            self.failures.append(name)
            progress(f"{name} failed: {error}")
            if meter:
                meter.forget_data()
