"""The JSON commands answer as Redis does, except for the differences that are named here."""

from __future__ import annotations

import json
import re

from tests.harness.module_answers import Answer, answers, check, exactly, replies
from tests.harness.scripts import words_of
from tests.kvservice.fake_clients import Clients


def only_order_differs(answer: Answer) -> bool:
    texts = answer.redis, answer.redan
    if not (re.match(r"JSON\.(DEL|FORGET|MERGE)", answer.previous) and all(text.startswith('"{') for text in texts)):
        return False
    return len({json.dumps(json.loads(words_of(text)[0]), sort_keys=True) for text in texts}) == 1


def only_wording_of_json_error_differs(answer: Answer) -> bool:
    redis = re.sub(r"\(error\) (.* at line \d+ column \d+|Couldn't parse as UTF-8 string)", "error", answer.redis)
    return redis == re.sub(r"\(error\) ERR invalid JSON: .*", "error", answer.redan)


DIFFERENCES = {
    "deleting a member keeps the order of the others": only_order_differs,
    "bad JSON has Redan's own error": only_wording_of_json_error_differs,
    "a bad path has Redan's own error": replies("", "ERR invalid JSON path", redis="Error occurred at position"),
    "a bad path is never ignored": replies(r"^JSON\.M?GET .* \$\[$", "ERR invalid JSON path"),
    "nesting too deeply is always an error": replies("", "ERR recursion limit exceeded", redis=r"recursion|\(nil\)"),
    "regular expressions are refused": replies("=~", r"\(=~\) are not supported"),
    "NUMPOWBY is refused": replies("NUMPOWBY", "NUMPOWBY is not supported"),
    "FPHA is refused": replies("FPHA", "FPHA is not supported"),
    "FORMAT of JSON.GET is refused": replies("JSON.GET k FORMAT", "FORMAT is not supported"),
    "a refused command has no effect": replies("^JSON.GET k$", '^"', after="NUMPOWBY|FPHA|=~"),
    "a legacy path without a number fails in RESP3 too": replies(r"NUM.* \.no 2", "does not exist", redis=r"a< \[\]"),
    "all keys are declared": replies("COMMAND GETKEYS JSON.(MGET|DEBUG)", r'^1\) "a"'),
    "a write that finds nothing to change notifies no WATCH or tracking client": exactly(
        {f"json_and_other_commands:{line}": "(empty array)" for line in (112, 122, 142, 152, 162)}
        | {"json_events:115": "a< 0", "json_events:118": 'a< 1\nb< >["invalidate", ["k"]]'}
    ),
    "a position before the start matches nothing": exactly(
        {
            "json_changes:83": "(error) ERR array index out of range",
            "json_changes:85": '"{\\"p\\":{\\"v\\":1},\\"q\\":{},\\"r\\":[{}]}"',
            "json_paths:130": '"[]"',
        }
    ),
    "JSON.CLEAR accepts matches inside each other": exactly({"json_changes:168": "(integer) 14"}),
    "JSON.DEL removes a repeated match once": exactly(
        {
            "json_changes:186": "(integer) 2",
            "json_changes:188": '"{\\"a\\":{\\"a\\":{\\"a\\":1}},\\"l\\":[[1,2],[3]],\\"r\\":[2,4]}"',
        }
    ),
    "a command that fails changes nothing": exactly(
        {
            "json_changes:270": '"{\\"a\\":[1,2,3],\\"b\\":[],\\"m\\":1,\\"n\\":1e308}"',
            "json_changes:276": '"{\\"a\\":[1,2,3],\\"b\\":[],\\"m\\":1,\\"n\\":1e308}"',
        }
    ),
    "each part of JSON.MSET sees the earlier ones": exactly(
        {
            "json_changes:570": "OK",
            "json_changes:572": '1) "[{\\"a\\":1}]"\n2) "[{\\"a\\":1}]"\n3) (nil)',
            "json_changes:576": "(integer) 2",
            "json_changes:582": '1) "[{\\"a\\":1,\\"b\\":{\\"c\\":1}}]"\n2) (nil)\n3) (nil)',
        }
    ),
    "JSON.MSET fails if it cannot set a path": exactly(
        {
            "json_changes:590": "(error) ERR Path does not exist, and its parent is not an object",
            "json_changes:592": '1) "[{\\"a\\":1}]"\n2) (nil)\n3) (nil)',
            "json_changes:630": "(error) ERR Path does not exist, and its parent is not an object",
            "json_changes:632": '1) "[{\\"a\\":1}]"\n2) (nil)\n3) (nil)',
            "json_changes:636": "(integer) 1",
            "json_writes_by_path:598": "(error) ERR Path does not exist, and its parent is not an object",
        }
    ),
    "-0 is the integer 0": exactly(
        {
            "json_numbers:14": '"{\\"v\\":0}"',
            "json_numbers:16": '"integer"',
            "json_numbers:18": "(integer) 0",
            "json_numbers:671": '"[1]"',
            "json_numbers:673": '"{\\"v\\":1}"',
        }
    ),
    "floats keep their value": exactly(
        {
            "json_numbers:294": '"{\\"v\\":9007199254740992.0}"',
            "json_numbers:298": '"9007199254740992"',
            "json_numbers:404": '"{\\"v\\":0.9762551055929201}"',
            "json_numbers:408": '"0.9762551055929201"',
            "json_numbers:560": '"[0.10000000149011612]"',
            "json_numbers:566": '"[0.333251953125]"',
        }
    ),
    "integers beyond 64 bits stay integers": exactly(
        {
            "json_numbers:334": '"{\\"v\\":-9223372036854775809}"',
            "json_numbers:336": '"integer"',
            "json_numbers:354": '"{\\"v\\":18446744073709551616}"',
            "json_numbers:356": '"integer"',
            "json_numbers:364": '"{\\"v\\":123456789012345678901234567890}"',
            "json_numbers:366": '"integer"',
        }
    ),
    "JSON.ARRPOP does not ignore a bad position": exactly(
        {
            "json_wrong_calls:707": "(error) Couldn't parse as integer",
            "json_wrong_calls:719": '"{\\"n\\":1,\\"f\\":2.5,\\"s\\":\\"oak\\",\\"t\\":true,\\"z\\":null,'
            '\\"a\\":[4,\\"x\\",[5]],\\"o\\":{\\"n\\":\\"in\\",\\"a\\":[]}}"',
        }
    ),
}


def test_json_commands_give_the_recorded_answers_of_redis():
    check(answers("json_*", Clients), DIFFERENCES)


def summary_of(info: str) -> str:
    """Return the name, arity, flags, key positions and categories in a reply of COMMAND INFO."""
    return re.match(r"a< \[\[(.*?@json\])", info)[1].replace(", module", "").replace("@slow, ", "")


def test_command_info_of_json_commands_is_that_of_redis():
    played = [
        answer._replace(redis=summary_of(answer.redis), redan=summary_of(answer.redan))
        for answer in answers("command_info", Clients)
        if "JSON." in answer.command
    ]
    differences = {
        "JSON.MGET declares all its keys": replies("MGET", r"-3, \[readonly\], 1, -2, 1, \[@read, @json\]"),
        "JSON.DEBUG declares its key": replies("DEBUG", r"-2, \[readonly, movablekeys\], 2, 2, 1, \[@read, @json\]"),
        "the arity counts the value": replies("ARRAPPEND", r"-4, \[write, denyoom\], 1, 1, 1, \[@write, @json\]"),
        "numbers can grow": replies("INCRBY|MULTBY", r" 4, \[write, denyoom\], 1, 1, 1, \[@write, @json\]"),
    }
    check(played, differences)
