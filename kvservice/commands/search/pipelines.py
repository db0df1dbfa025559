"""The arguments of FT.AGGREGATE. Expressions and the names of properties are checked later, with pauses."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.commands.search.options import QueryOptions, check_scorer, read_aliases, read_limit
from kvservice.errors import RequestError, SearchError
from kvservice.search.arguments import Arguments, shown, unsupported
from kvservice.search.steps import REDUCERS, Apply, Group, Keep, Load, LoadAll, Page, Reducer, SortKey, Step
from kvservice.state_machine.context import Context

STEPS_MAX: Final = 64
"""Each takes up to three frames of Python's stack."""
STEPS_BYTES_MAX: Final = 64 * 1024
"""Of all names, paths and expressions. Parsed, they take some hundred times as much."""
SORT_KEYS_MAX: Final = 8
"""As in Redis."""


class Pipeline(QueryOptions):
    """The options and steps of one FT.AGGREGATE."""

    command = "FT.AGGREGATE"
    supported = (
        *QueryOptions.supported, "LOAD", "GROUPBY", "APPLY", "FILTER", "SORTBY", "LIMIT", "ADDSCORES", "WITHCURSOR",
    )  # fmt: skip

    def __init__(self, ctx: Context, words: Sequence[bytes]) -> None:
        self.steps: list[Step] = []
        self.has_scores = self.has_cursor = False
        self._steps_bytes = 0
        super().__init__(ctx, words)
        # redis-py sends SCORER TFIDF with every aggregation, also if it asks for no scores.
        if self.has_scores:
            check_scorer(self.scorer)

    def _read(self, option: str, arguments: Arguments) -> None:
        match option:
            case "LOAD":
                self._add(self._read_load(arguments))
            case "APPLY":
                expression = self._counted(arguments.word(option))
                self._add(Apply(expression, self._read_alias(arguments, expression)))
            case "FILTER":
                self._add(Keep(self._counted(arguments.word(option))))
            case "GROUPBY":
                self._add(self._read_group(arguments))
            case "SORTBY":
                self._read_order(arguments)
            case "LIMIT":
                position, page = self._page()
                self.steps[position] = Page(page.keys, *read_limit(arguments))
            case "ADDSCORES":
                self.has_scores = True
            case "WITHCURSOR":
                self.has_cursor = True
                while tuning := arguments.keyword("COUNT", "MAXIDLE"):
                    arguments.count(tuning)
            case _:
                super()._read(option, arguments)

    def _add(self, step: Step) -> None:
        if len(self.steps) == STEPS_MAX:
            raise RequestError(f"FT.AGGREGATE may have at most {STEPS_MAX} steps")
        self.steps.append(step)

    def _counted(self, word: bytes) -> bytes:
        self._steps_bytes += len(word)
        if self._steps_bytes > STEPS_BYTES_MAX:
            raise RequestError(f"the names and expressions of FT.AGGREGATE may have at most {STEPS_BYTES_MAX} bytes")
        return word

    def _read_names(self, arguments: Arguments, option: str) -> list[bytes]:
        return [self._counted(word).removeprefix(b"@") for word in arguments.counted(option)]

    def _read_alias(self, arguments: Arguments, otherwise: bytes) -> bytes:
        return self._counted(arguments.word("AS")) if arguments.keyword("AS") else otherwise

    def _read_load(self, arguments: Arguments) -> Load | LoadAll:
        if arguments.keyword("*"):
            return LoadAll()
        aliases = read_aliases([self._counted(word) for word in arguments.counted("LOAD")])
        return Load({name.removeprefix(b"@"): source.removeprefix(b"@") for name, source in aliases.items()})

    def _read_group(self, arguments: Arguments) -> Group:
        names, reducers = self._read_names(arguments, "GROUPBY"), []
        taken: set[bytes] = set()
        while arguments.keyword("REDUCE"):
            reducer = self._read_reducer(arguments)
            if reducer.name in taken:
                raise SearchError(f"Property `{shown(reducer.name)}` specified more than once")
            taken.add(reducer.name)
            reducers.append(reducer)
        return Group(names, reducers)

    def _read_reducer(self, arguments: Arguments) -> Reducer:
        function = arguments.keyword(*REDUCERS)
        if not function:
            raise unsupported(f"the reducer {shown(arguments.word('REDUCE'))}")
        sources = self._read_names(arguments, function)
        expected = 0 if function == "COUNT" else 1
        if len(sources) < expected:
            raise SearchError(f"Missing arguments for {function}")
        if len(sources) > expected:
            raise SearchError(f"Too many arguments for {function}")
        generated = b"".join([b"__generated_alias", function.encode(), *sources]).lower()
        return Reducer(function, sources[0] if sources else None, self._read_alias(arguments, generated))

    def _read_order(self, arguments: Arguments) -> None:
        given = Arguments(arguments.counted("SORTBY"))
        keys: list[SortKey] = []
        while given:
            word = self._counted(given.word())
            if keys and not word.startswith(b"@"):
                raise SearchError(f"MISSING ASC or DESC after sort field ({shown(word)})")
            if len(keys) == SORT_KEYS_MAX:
                raise RequestError(f"SORTBY may have at most {SORT_KEYS_MAX} properties")
            keys.append(SortKey(word.removeprefix(b"@"), is_descending=given.keyword("ASC", "DESC") == "DESC"))
        position, page = self._page()
        if page.keys:
            raise unsupported("a second SORTBY without a GROUPBY between them")
        size = arguments.count("MAX") if arguments.keyword("MAX") else 0
        self.steps[position] = Page(tuple(keys), page.offset, size or page.size)

    def _page(self) -> tuple[int, Page]:
        """Find or add the step that, as in Redis, all SORTBY and LIMIT since the last GROUPBY share."""
        for position in reversed(range(len(self.steps))):
            step = self.steps[position]
            if isinstance(step, Page):
                return position, step
            if isinstance(step, Group):
                break
        self._add(Page())
        return len(self.steps) - 1, Page()
