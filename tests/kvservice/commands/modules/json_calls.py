"""Calls of the JSON commands."""

from __future__ import annotations

from tests.kvservice.commands.makers import INTEGER, KEY, Maker, numbers, one_of, rarely, sequence, some, word

DOCUMENT = one_of(
    b'{"n":7,"s":"oak","t":true,"a":[4,"x",[5]],"o":{"n":2.5,"a":[]}}',
    b'{"n":-1.5, "s":"fj\\u00f6rd", "t":false, "a":[1,2,3], "o":{"s":"","z":null}}',
    b'{"a":[{"n":1},{"n":9,"t":true}],"n":0,"s":"a b","t":true}',
)
VALUE = rarely(one_of(b"{", b"", b"1e999"), one_of(b"1", b"4", b'"x"', b"null", b"[1,[]]", b'{"n":null,"w":{"n":3}}'))
ROOT = one_of(b"$", b".")
PATH = rarely(
    one_of(b"$[", b"", b"$.no.no", b".no", b"$.a[9]"),
    one_of(b"$", b".", b"$.n", b"s", b".a", b"$.o", b"$.*", b"$..*", b"$..n", b"$.a[0,-1]", b"$.a[1:]", b"$..[?(@>1)]"),
)
POSITION = rarely(INTEGER, numbers(range(-2, 3)))


def path_to(name: bytes) -> Maker:
    return rarely(PATH, one_of(b"$." + name, b"." + name, b"$.." + name, b"$.*"))


ARRAY = sequence(KEY, path_to(b"a"))
CALCULATION = sequence(KEY, path_to(b"n"), rarely(VALUE, one_of(b"2", b"-0.5", b"1e308", b"9223372036854775807")))
KEY_AND_PATH = sequence(KEY, some(PATH, 1))

CALLS: dict[str, Maker] = {
    "json.set": sequence(KEY, PATH, VALUE, some(word(b"NX", b"XX"), 1)),
    "json.merge": sequence(KEY, PATH, VALUE),
    "json.mset": some(sequence(KEY, rarely(PATH, ROOT), VALUE), 3, 1),
    "json.get": sequence(KEY, some(sequence(word(b"INDENT", b"NEWLINE", b"SPACE"), one_of(b" ")), 2), some(PATH, 2)),
    "json.mget": sequence(some(KEY, 3, 1), PATH),
    "json.numincrby": CALCULATION,
    "json.nummultby": CALCULATION,
    "json.toggle": sequence(KEY, path_to(b"t")),
    "json.strappend": sequence(KEY, path_to(b"s"), rarely(VALUE, one_of(b'"en"', b'"\\n"'))),
    "json.strlen": sequence(KEY, path_to(b"s")),
    "json.arrappend": sequence(ARRAY, some(VALUE, 3, 1)),
    "json.arrinsert": sequence(ARRAY, POSITION, some(VALUE, 3, 1)),
    "json.arrindex": sequence(ARRAY, VALUE, some(POSITION, 2)),
    "json.arrpop": sequence(ARRAY, some(POSITION, 1)),
    "json.arrtrim": sequence(ARRAY, POSITION, POSITION),
    "json.arrlen": ARRAY,
    "json.debug": sequence(rarely(word(b"HELP"), word(b"MEMORY")), KEY_AND_PATH),
    **{f"json.{name}": KEY_AND_PATH for name in ("del", "forget", "clear", "type", "objlen", "objkeys", "resp")},
}
STORE = sequence(one_of(b"JSON.SET"), KEY, ROOT, DOCUMENT)
