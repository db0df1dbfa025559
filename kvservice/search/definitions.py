"""The definition of an index, as FT.CREATE and FT.ALTER give it. This is all of an index that is replicated.

Guarantees: every node accepts the same definitions, so the limits and the languages are constants. An option that only
tunes Redis is accepted and has no effect. One that would change an answer is refused by name.
Format: snapshots store these structs as msgpack arrays. Add attributes only at the end, and with a default.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct, msgpack
from msgspec.structs import replace

from kvservice.documents.paths import parse_path
from kvservice.errors import RequestError, SearchError
from kvservice.keyspace.pausing import pause
from kvservice.search.arguments import Arguments, shown, unsupported

FIELDS_MAX: Final = 256
PREFIXES_MAX: Final = 64
DEFINITION_BYTES_MAX: Final = 32 * 1024
DIMENSIONS_MAX: Final = 32_768

TAG, TEXT, NUMERIC, GEO, VECTOR = "TAG", "TEXT", "NUMERIC", "GEO", "VECTOR"
OPTIONS_OF_KIND: Final = {
    TAG: ("SEPARATOR", "CASESENSITIVE", "WITHSUFFIXTRIE", "INDEXEMPTY"),
    TEXT: ("WEIGHT", "NOSTEM", "PHONETIC", "WITHSUFFIXTRIE", "INDEXEMPTY"),
    NUMERIC: (),
    GEO: (),
    VECTOR: (),
}
FLAGS: Final = ("CASESENSITIVE", "SORTABLE", "UNF", "NOSTEM", "NOINDEX", "WITHSUFFIXTRIE", "INDEXEMPTY", "INDEXMISSING")
"""In the order in which FT.INFO shows them."""
TUNING: Final = ("NOFREQS", "NOFIELDS", "NOOFFSETS", "NOHL", "MAXTEXTFIELDS")
REFUSED: Final = (
    "FILTER",
    "TEMPORARY",
    "SKIPINITIALSCAN",
    "LANGUAGE_FIELD",
    "SCORE_FIELD",
    "PAYLOAD_FIELD",
    "INDEXALL",
)
VECTOR_CHOICES: Final = {
    "TYPE": ("FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8"),
    "DISTANCE_METRIC": ("L2", "IP", "COSINE"),
}
VECTOR_COUNTS: Final = ("DIM", "M", "EF_CONSTRUCTION", "EF_RUNTIME", "INITIAL_CAP", "BLOCK_SIZE")
LANGUAGES: Final = (
    b"arabic armenian basque catalan danish dutch english finnish french german greek hindi hungarian indonesian irish "
    b"italian lithuanian nepali norwegian portuguese romanian russian serbian spanish swedish tamil turkish yiddish"
).split()


class VectorFormat(Struct, frozen=True, array_like=True):
    """The vectors of one field. The search is exact whatever the algorithm and its two parameters are."""

    data_type: str
    dimensions: int
    metric: str
    algorithm: str
    m: int
    ef_construction: int


class Field(Struct, frozen=True, array_like=True):
    """One attribute of a schema."""

    name: bytes
    path: bytes
    """The field of a hash, or the path in a document."""
    kind: str
    flags: tuple[str, ...]
    separator: bytes
    weight: float
    vector: VectorFormat | None


class Definition(Struct, frozen=True, array_like=True, cache_hash=True):
    """Which keys an index covers, and what it knows of each."""

    is_on_json: bool = False
    prefixes: tuple[bytes, ...] = (b"",)
    stop_words: tuple[bytes, ...] | None = None
    """None for the default ones."""
    language: str = "english"
    score: float = 1.0
    tuning: tuple[str, ...] = ()
    fields: tuple[Field, ...] = ()

    def parsed_texts(self) -> list[bytes]:
        """Return the JSON paths and the stop words, which take much more memory once they are parsed."""
        paths = [field.path for field in self.fields] if self.is_on_json else []
        return [*paths, *(self.stop_words or ())]


def parse_definition(words: Sequence[bytes]) -> Definition:
    """Return the definition that follows the name in FT.CREATE. Raise RequestError."""
    arguments, definition = _bounded(words), Definition()
    while not arguments.keyword("SCHEMA"):
        definition = _with_option(definition, arguments)
    return _with_fields(definition, arguments)


def altered(definition: Definition, words: Sequence[bytes]) -> Definition:
    """Return a definition with the fields that follow the name in FT.ALTER. Raise RequestError."""
    arguments = _bounded(words)
    if arguments.keyword("SKIPINITIALSCAN"):
        raise unsupported("SKIPINITIALSCAN")
    if not (arguments.keyword("SCHEMA") and arguments.keyword("ADD")):
        raise SearchError("ALTER must be followed by SCHEMA ADD")
    return _with_fields(definition, arguments)


def _bounded(words: Sequence[bytes]) -> Arguments:
    _check_size(len(words) + sum(map(len, words[:DEFINITION_BYTES_MAX])))
    return Arguments(words)


def _check_size(size_bytes: int) -> None:
    if size_bytes > DEFINITION_BYTES_MAX:
        raise RequestError(f"the definition of an index may have at most {DEFINITION_BYTES_MAX} bytes")


def _with_option(definition: Definition, arguments: Arguments) -> Definition:
    option = arguments.keyword("ON", "PREFIX", "STOPWORDS", "LANGUAGE", "SCORE", *TUNING, *REFUSED)
    match option:
        case "ON":
            key_type = arguments.keyword("HASH", "JSON")
            if not key_type:
                raise SearchError(f"Invalid rule type: {shown(arguments.word(option))}")
            return replace(definition, is_on_json=key_type == "JSON")
        case "PREFIX":
            prefixes = arguments.counted(option)
            if len(prefixes) > PREFIXES_MAX:
                raise RequestError(f"an index may have at most {PREFIXES_MAX} prefixes")
            return replace(definition, prefixes=tuple(prefixes) or (b"",))
        case "STOPWORDS":
            return replace(definition, stop_words=tuple(sorted({word.lower() for word in arguments.counted(option)})))
        case "LANGUAGE":
            language = arguments.word(option).lower()
            if language == b"chinese":
                raise unsupported("LANGUAGE chinese")
            if language not in LANGUAGES:
                raise SearchError("Invalid language")
            return replace(definition, language=language.decode())
        case "SCORE":
            score = arguments.number(option)
            if not 0 <= score <= 1:
                raise SearchError("Invalid score")
            return replace(definition, score=score)
        case "":
            raise SearchError(f"Unknown argument `{shown(arguments.word())}`" if arguments else "No schema found")
    if option in REFUSED:
        raise unsupported(option)
    return replace(definition, tuning=tuple(each for each in TUNING if each in (option, *definition.tuning)))


def _with_fields(definition: Definition, arguments: Arguments) -> Definition:
    if not arguments:
        raise SearchError("Fields arguments are missing")
    fields = {field.name: field for field in definition.fields}
    while arguments:
        field = _field(arguments, definition.is_on_json)
        if field.name in fields:
            raise SearchError(f"Duplicate field in schema - {shown(field.name)}")
        fields[field.name] = field
        if len(fields) > FIELDS_MAX:
            raise RequestError(f"an index may have at most {FIELDS_MAX} fields")
    definition = replace(definition, fields=tuple(fields.values()))
    _check_size(len(msgpack.encode(definition)))
    return definition


def _field(arguments: Arguments, is_on_json: bool) -> Field:
    path = arguments.word()
    name = arguments.word("AS") if arguments.keyword("AS") else path
    if not arguments:
        raise SearchError(f"Field `{shown(name)}` does not have a type")
    if arguments.keyword("GEOSHAPE"):
        raise unsupported("GEOSHAPE")
    kind = arguments.keyword(*OPTIONS_OF_KIND)
    if not kind:
        raise SearchError(f"Invalid field type for field `{shown(name)}`")
    if is_on_json:
        parse_path(path)
        pause()
    vector = _vector_format(arguments) if kind == VECTOR else None
    flags = set()
    separator = b"" if is_on_json else b","
    weight = 1.0
    while option := arguments.keyword(*OPTIONS_OF_KIND[kind], "INDEXMISSING"):
        flags.add(option)
        if option == "SEPARATOR":
            separator = arguments.word(option)
            if len(separator) != 1:
                raise SearchError(f"Tag separator must be a single character. Got `{shown(separator)}`")
        elif option == "WEIGHT":
            weight = arguments.number("weight")
        elif option == "PHONETIC":
            raise unsupported(option)
    while option := arguments.keyword("SORTABLE", "UNF", "NOINDEX"):
        flags.add(option)
    if "SORTABLE" in flags and (is_on_json or kind == NUMERIC or "CASESENSITIVE" in flags):
        flags.add("UNF")
    return Field(name, path, kind, tuple(flag for flag in FLAGS if flag in flags), separator, weight, vector)


def _vector_format(arguments: Arguments) -> VectorFormat:
    if arguments.keyword("SVS-VAMANA"):
        raise unsupported("SVS-VAMANA")
    algorithm = arguments.keyword("FLAT", "HNSW")
    if not algorithm:
        raise SearchError("Bad arguments for vector similarity algorithm: Unknown argument")
    subject = f"vector similarity {algorithm} index"
    given = Arguments(arguments.counted(subject))
    chosen: dict[str, str] = {}
    counts = {"M": 16, "EF_CONSTRUCTION": 200}
    while given:
        option = given.keyword(*VECTOR_CHOICES, *VECTOR_COUNTS, "EPSILON")
        if option in VECTOR_COUNTS:
            counts[option] = given.count(f"{subject} `{option}`")
        elif option == "EPSILON":
            given.number(f"{subject} `{option}`")
        elif choice := given.keyword(*VECTOR_CHOICES.get(option, ())):
            chosen[option] = choice
        else:
            raise SearchError(f"Bad arguments for {subject}: Unknown argument `{shown(given.word(subject))}`")
    for option in ("DIM", *VECTOR_CHOICES):
        if option not in chosen and option not in counts:
            text = f"cannot create {algorithm} index without specifying {option} argument"
            raise SearchError(f"Missing mandatory parameter: {text}")
    if not counts["DIM"]:
        raise SearchError(f"Bad arguments for {subject} `DIM`: Value is outside acceptable bounds")
    if counts["DIM"] > DIMENSIONS_MAX:
        raise RequestError(f"a vector may have at most {DIMENSIONS_MAX} dimensions")
    return VectorFormat(
        chosen["TYPE"], counts["DIM"], chosen["DISTANCE_METRIC"], algorithm, counts["M"], counts["EF_CONSTRUCTION"]
    )
