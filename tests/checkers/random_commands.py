"""Random commands of all families, and the ways to send them: plain, in a transaction, in a script, or in both."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import NamedTuple

KEY_TYPES = ("string", "list", "hash", "set", "zset", "stream", "hll", "geo")
KEYS_OF_A_TYPE = 3
YEAR_2100_MS = 4_102_444_800_000
# So many that a command runs in slices, or ahead of its log entry.
LONG_ELEMENTS = 11_000

# The arguments are commands, each with the number of its words in front.
RUN_COMMANDS = """
local replies, at = {}, 1
while at <= #ARGV do
  local words = tonumber(ARGV[at])
  local reply = redis.pcall(unpack(ARGV, at + 1, at + words))
  if type(reply) == 'table' and reply.err then reply = 'failed ' .. reply.err end
  replies[#replies + 1] = reply
  at = at + words + 1
end
return replies
"""
LIBRARY = f"#!lua name=checkers\nredis.register_function('run_commands', function(KEYS, ARGV) {RUN_COMMANDS} end)"

INSTEAD_OF_REPLIES = "instead of all replies"
WAYS_WITHOUT_LUA = ("plain", "MULTI", "WATCH")
WAYS = ("plain",) * 8 + ("MULTI", "MULTI", "WATCH", "EVAL", "EVAL", "EVAL without keys", "FCALL", "MULTI with EVAL")

READ_OF_TYPE = {
    "none": ["EXISTS"],
    "string": ["GET"],
    "list": ["LRANGE", "0", "-1"],
    "hash": ["HGETALL"],
    "set": ["SMEMBERS"],
    "zset": ["ZRANGE", "0", "-1", "WITHSCORES"],
    "stream": ["XRANGE", "-", "+"],
}


def read_all_of(key, key_type: str) -> list:
    name, *arguments = READ_OF_TYPE[key_type]
    return [name, key, *arguments]


def load_forms(file_name: str) -> list[list[str]]:
    lines = Path(__file__).with_name(file_name).read_text().splitlines()
    return [line.split() for line in lines if line and not line.startswith("#")]


COMPARABLE_FORMS = load_forms("forms_comparable.txt")
ALL_FORMS = COMPARABLE_FORMS + 2 * load_forms("forms_incomparable.txt")
REDIS_8_FORMS = load_forms("forms_redis_8.txt")
ALL_REDIS_8_FORMS = REDIS_8_FORMS + 2 * load_forms("forms_redis_8_incomparable.txt")


class Request(NamedTuple):
    """Some commands, and the way to send them."""

    way: str
    commands: list[list]
    keys: list[str]

    def on_the_wire(self) -> list[list]:
        first, *rest = self.commands
        match self.way:
            case "plain":
                return self.commands
            case "MULTI":
                return [["MULTI"], *self.commands, ["EXEC"]]
            case "WATCH":
                # The first command may change a watched key, and then EXEC must not run.
                return [["WATCH", *self.keys[:2], "no such key"], first, ["MULTI"], *rest, ["EXEC"]]
            case "MULTI with EVAL":
                return [["MULTI"], first, self._script(rest), ["EXEC"]]
        return [self._script(self.commands)]

    def _script(self, commands: list[list]) -> list:
        keys = [] if self.way == "EVAL without keys" else sorted(set(self.keys))
        start = ["FCALL", "run_commands"] if self.way == "FCALL" else ["EVAL", RUN_COMMANDS]
        return [*start, len(keys), *keys, *[word for command in commands for word in (len(command), *command)]]

    def reply_of_each_command(self, replies: list) -> list:
        """Take the replies to `on_the_wire`. Where a whole failed or was aborted, each of its commands gets that."""

        def spread(reply, count: int) -> list:
            return reply if isinstance(reply, list) else [(INSTEAD_OF_REPLIES, reply)] * count

        count = len(self.commands)
        if self.way == "plain":
            return replies
        if self.way == "WATCH":
            return [replies[1], *spread(replies[-1], count - 1)]
        if self.way == "MULTI with EVAL":
            first, of_script = spread(replies[-1], 2)
            return [first, *spread(of_script, count - 1)]
        return spread(replies[-1], count)


def plain(*command) -> Request:
    return Request("plain", [list(command)], [])


class RandomCommands:
    """Commands on a few keys that begin with a prefix. The name of a key says which type it mostly has."""

    def __init__(self, random: Random, prefix: str, forms: list[list[str]], long_share: float = 0.0):
        self.random = random
        self.prefix = prefix
        self.stream_id = 0
        """The first part of the newest id that was made for XADD."""
        self._all_forms = forms
        self._long_share = long_share
        self._fillers: dict[str, Callable[[], object]] = {
            "value": self._value,
            "member": lambda: random.choice("abcdefg"),
            "index": lambda: random.randint(-6, 6),
            "offset": lambda: random.randrange(20),
            "count": lambda: random.randint(1, 3),
            "score": lambda: random.randint(-16, 16) / 2,
            "far_time": lambda: YEAR_2100_MS + random.randrange(99),
            "short_ms": lambda: random.choice([1, 3, 10, 40, 300]),
            "new_id": self._new_stream_id,
            "old_id": lambda: f"{max(0, self.stream_id - random.randrange(8))}-1",
            "filler_key": lambda: f"filler:{random.randrange(10**6)}",
            "filler": lambda: "f" * 12_000,
        }
        self.choose_types()

    def choose_types(self) -> None:
        """Keep to a few types for a while, so that commands meet what others have written."""
        chosen = set(self.random.sample(KEY_TYPES, self.random.choice([1, 2, 3, len(KEY_TYPES)])))
        # The bytes of a HyperLogLog differ from those in Redis, so other commands stay away from these keys.
        self._mixable_types = sorted(chosen - {"hll"}) or ["string"]
        left_out = {f"{{{key_type}}}" for key_type in KEY_TYPES if key_type not in chosen}
        self._forms = [form for form in self._all_forms if left_out.isdisjoint(form)]
        # Runs of plain GET and SET are the most common load.
        self._forms += [["SET", "{string}", "{value}"], ["GET", "{string}"]] * self.random.choice([0, 20])

    def all_keys(self) -> list[str]:
        return [f"{self.prefix}:{key_type}{number}" for key_type in KEY_TYPES for number in range(KEYS_OF_A_TYPE)]

    def request(self) -> Request:
        way = self.random.choice(WAYS)
        count = 1 if way == "plain" else self.random.randint(2, 6)
        commands = [self._command(may_be_long=way in WAYS_WITHOUT_LUA) for _ in range(count)]
        if way == "WATCH" and (commands[0][0] == "PFCOUNT" or "OVERFLOW" in commands[0]):
            # As docs/reference/differences.md says: PFCOUNT writes in Redis and only reads here, and a BITFIELD
            # that fails but makes its string longer breaks a WATCH only here.
            way = "MULTI"
        keys = [word for command in commands for word in command[:12] if word.startswith(f"{self.prefix}:")]
        return Request(way, commands, keys)

    def _command(self, may_be_long: bool) -> list[str]:
        if may_be_long and self.random.random() < self._long_share:
            return self._long_command()
        return [self._fill(word[1:-1]) if word[0] == "{" else word for word in self.random.choice(self._forms)]

    def _fill(self, name: str) -> str:
        return self._key(name) if name == "key" or name in KEY_TYPES else str(self._fillers[name]())

    def _key(self, key_type: str) -> str:
        if key_type == "key" or (key_type not in ("hll", "geo") and self.random.random() < 0.02):
            other = self.random.choice(self._mixable_types)
            # Only the commands of places write their keys, so that all scores there are positions.
            key_type = "zset" if other == "geo" else other
        return f"{self.prefix}:{key_type}{self.random.randrange(KEYS_OF_A_TYPE)}"

    def _value(self) -> str:
        random = self.random
        if random.random() < 0.04:
            return random.choice("abc") * random.choice([70, 5000, 17_000])
        return random.choice([str(random.randrange(-5, 99)), f"v{random.randrange(999)}", "", "a*b"])

    def _new_stream_id(self) -> str:
        self.stream_id += 1
        return f"{self.stream_id}-1"

    def _long_command(self) -> list[str]:
        first = self.random.randrange(3000)
        numbers = range(first, first + LONG_ELEMENTS)
        match self.random.choice(["list", "hash", "set", "zset"]):
            case "list":
                return ["RPUSH", self._key("list"), *(f"m{n}" for n in numbers)]
            case "hash":
                return ["HSET", self._key("hash"), *(word for n in numbers for word in (f"m{n}", str(n % 50)))]
            case "zset":
                return ["ZADD", self._key("zset"), *(word for n in numbers for word in (str(n % 50), f"m{n}"))]
        # Sets of integers have an encoding of their own.
        start = self.random.choice(["m", ""])
        return [self.random.choice(["SADD", "SADD", "SREM"]), self._key("set"), *(f"{start}{n}" for n in numbers)]
