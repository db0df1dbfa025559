"""How the spelling of a query decides which keys it finds."""

import string
from functools import reduce

import pytest

from kvservice.search.defaults import DIALECTS
from kvservice.search.definitions import LANGUAGES
from kvservice.search.query_parser import DEPTH_MAX
from kvservice.search.words import stem_of
from tests.kvservice.search.indexed_node import IndexedNode

SCHEMA = "FT.CREATE i SCHEMA t TEXT u TEXT g TAG SEPARATOR \x01 v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"


def finder(*records):
    """Return a function that gives the positions of the records that a query finds, or its error."""
    node = IndexedNode(SCHEMA)
    for at, record in enumerate(records):
        node.say([b"HSET", b"%d" % at, *[word.encode() for pair in record.items() for word in pair]])

    def find(query, parameter="", dialect=2):
        words = ["FT.SEARCH", "i", query, "NOCONTENT", "DIALECT", str(dialect), "PARAMS", "2", "p", parameter]
        reply = node.say([word.encode() for word in words])
        return sorted(map(int, reply[1:])) if isinstance(reply, list) else reply

    return find


def test_parameter_that_is_a_stop_word_keeps_its_condition():
    find = finder({"t": "Ann", "g": "note"}, {"t": "Bo", "g": "note"})
    for condition in ("@t:$p", "$p", "@t|u:($p)", "($p|$p)", "@t:(the $p)"):
        assert find(condition + " @g:{note}", "Will") == []
        assert find(condition + " @g:{note}", "Ann") == [0]
    assert find("-@t:$p", "Will") == find("@t:will @g:{note}") == [0, 1]


def test_backslash_in_a_tag_or_a_parameter_escapes_only_punctuation():
    marks = string.punctuation + " "
    find = finder({"g": r"corp\ann", "t": r"wi\-fi"}, {"g": "corpann"}, *({"g": f"a{mark}b"} for mark in marks))
    for at, tag in [(0, r"corp\ann"), (0, r"corp\\ann"), *((at, f"a\\{mark}b") for at, mark in enumerate(marks, 2))]:
        for spelled in (tag, f'"{tag}"', f"'{tag}'", "$p", "$p*", "none|*$p"):
            assert find("@g:{" + spelled + "}", tag) == [at], (spelled, tag)
    assert find("@t:$p", r"wi\-fi") == [0]


def test_tag_that_reads_as_a_number_needs_no_escapes():
    tags = [
        "+47",
        "47",
        "1.5e3",
        ".5",
        "5",
        "5.",
        "-2.75",
        "1e-5",
        "1e+5",
        "-inf",
        "+inf",
        "inf",
        "+47 12",
        "1e5x",
        "a +1",
    ]
    find = finder(*({"g": tag} for tag in tags))
    for at, tag in enumerate(tags):
        assert find("@g:{" + tag + "}") == find("@g:{ none | " + tag + " }") == [at], tag
    assert find("@g:{+4*}") == [0, 12]
    assert find("@g:{1.5e3|1e-5}", dialect=1) == [2, 7]


def test_kind_of_the_next_term_decides_how_far_a_field_or_a_minus_reaches():
    find = finder({"t": "phone 15 case 4k"}, {"t": "phone", "u": "15 case 4k"}, {"t": "tablet"})
    for term in ("15", "ca*", "*se", "*as*", "%cose%", "$p", '"ca"*', "15 ca*"):
        assert find(f"@t:phone {term}", "case") == find(f"@t:(phone) {term}", "case") == [0], term
        assert find(f"-phone {term}", "case") == [2], term
        assert find(f"~phone {term}", "case") == [0, 1, 2], term
    for term in ("case", "4k", '"case"', "(15)", "case 15"):
        assert find(f"@t:phone {term}") == [0, 1], term
        assert find(f"-phone {term}") == [], term
    for query in ("@t:phone case", "@t:phone 15 case"):
        assert find(query, dialect=1) == [0], query
    for query in ("@t:pho* ca*", "@t:pho* case", "@t:phone ca*", '@t:"phone" case', "@t:%phon% 15"):
        assert find(query, dialect=1) == [0, 1], query


def test_apostrophe_without_a_partner_separates_words():
    find = finder({"t": "Ann O'Brien", "g": "o brien"}, {"t": "men's shoes"})
    for dialect in (1, 2, 3):
        for query in ("O'Brien", "@t:(O'Brien)", "ann'", "'ann", "@g:{O'Brien}", "'ann' O'Bri*"):
            assert find(query, dialect=dialect) == [0], query
    assert find("'shoes men'") == []


def test_short_word_is_stemmed_and_a_sigma_is_lowered_alike_everywhere():
    find = finder({"t": "flying"}, {"t": "ΚΩΣΤΑΣ", "g": "ΚΩΣΤΑΣ"})
    assert find("fly") == find("$p", "fly") == find("flies") == [0]
    assert find("ΚΩΣ*") == find("@g:{ΚΩΣ*}") == find("*ΩΣ*") == find("*Σ") == [1]


def test_every_language_has_the_stemmer_of_snowball_3():
    assert all(stem_of(b"redan", language.decode()) for language in LANGUAGES)
    assert stem_of(b"university", "english") != stem_of(b"universal", "english")


ONLY_ENDINGS = {"greek": ("ιστός", "έως"), "nepali": ("हरू", "मा"), "arabic": ("ــ", "ـــ")}


def test_no_language_gives_a_word_an_empty_stem():
    words = [word.encode() for pair in ONLY_ENDINGS.values() for word in pair] + ["\N{HEBREW POINT PATAH}".encode()]
    assert [(name, word) for name in LANGUAGES for word in words if not stem_of(word, name.decode())] == []


@pytest.mark.parametrize("language", ONLY_ENDINGS)
def test_word_that_is_only_an_ending_finds_only_itself(language):
    words = ONLY_ENDINGS[language]
    node = IndexedNode(f"FT.CREATE i LANGUAGE {language} SCHEMA t TEXT", *(f"HSET {word} t {word}" for word in words))
    for word in words:
        assert node.say(f"FT.SEARCH i {word} NOCONTENT") == [1, word.encode()]


def test_parentheses_and_quotes_are_accepted_around_stars_affixes_and_ranges():
    find = finder({"t": "phone", "v": "aaa?"})
    for query in ("((*))", "( ( * ) )=>[KNN 1 @v $p]", '@t:"pho"*', "*'one'", '*"hon"*', "phone=>{}"):
        assert find(query, "aaa?") == [0], query
    for attributes in ("$YIELD_DISTANCE_AS: d", "$epsilon: 0.1; $weight: 2;"):
        assert find("((@v:[VECTOR_RANGE 1 $p]))=>{" + attributes + "}", "aaa?") == [0]
    assert find("((*)").startswith("Syntax error")
    assert "not supported" in find("(phone @v:[VECTOR_RANGE 1 $p])=>{$YIELD_DISTANCE_AS: d}", "aaa?")


@pytest.mark.parametrize("dialect", DIALECTS)
@pytest.mark.parametrize("pair", ["({0}{sign}{1})", "({1}{sign}{0})", "(({0}){sign}({1}))"])
def test_list_with_parentheses_around_every_operator_is_flat(pair, dialect):
    def joined(sign, term):
        return reduce(lambda *both: pair.format(*both, sign=sign), map(term.format, range(DEPTH_MAX + 10)))

    find = finder(*({"g": f"x{number}", "t": f"x{number}"} for number in (0, DEPTH_MAX, 2 * DEPTH_MAX)))
    assert find(joined(" | ", "@g:{{x{}}}"), dialect=dialect) == [0, 1]
    assert find(joined(" ", "(-@g:{{x{}}})"), dialect=dialect) == [2]
    assert find("-@t:" + joined("|", "x{}") + "=>{$weight:2}", dialect=dialect) == [2]


def test_stop_word_early_in_a_phrase_has_the_error_of_redis_in_dialect_1():
    find = finder({"t": "the night ferry to Oslo"})
    assert find('(@t:"the night ferry")', dialect=1) == "Syntax error at offset 5 near the"
    assert find('"ferry To Oslo"', dialect=1) == "Syntax error at offset 7 near To"
    assert find('"night ferry to Oslo"', dialect=1) == [0]


@pytest.mark.parametrize(
    ("schema", "write"),
    [("SCHEMA a TAG", "HSET k a x"), ("ON JSON SCHEMA $.a AS a TAG", """JSON.SET k $ '{"a":"x"}'""")],
)
def test_key_can_be_returned_as_a_field(schema, write):
    node = IndexedNode(f"FT.CREATE i {schema}", write)
    assert node.say("FT.SEARCH i * RETURN 1 __key DIALECT 3") == [1, b"k", {b"__key": b"k"}]
    assert [*node.say("FT.SEARCH i * RETURN 4 a __key AS id")[2].items()] == [(b"a", b"x"), (b"id", b"k")]
