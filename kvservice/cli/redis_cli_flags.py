"""What to type instead of an option of redis-cli, for the commands that connect to a node."""

from collections.abc import Mapping
from typing import Final

HOST_ADVICE: Final = "for another node, use --endpoint HOST:PORT with its gRPC port (7400 by default)"
_ADVICE: Final = {
    "-p --port --host -s -u --uri --url --endpoints": HOST_ADVICE,
    "-a --pass --password --askpass --no-auth-warning": "use --password-file FILE, or set REDANCTL_PASSWORD",
    "-n --db": "the commands on keys take --database N",
    "-t": "use --timeout DURATION",
    "-x -X": "`redan ctl put KEY --file -` reads the value from standard input",
    "-c": "leave it out; any node takes any request",
    "-e": "leave it out; a failure always has exit code 1",
    "-2 -3": "leave it out; this command uses gRPC",
    "--raw --no-raw --csv --json --quoted-json -d -D": "use --output json or --output table, or for values -o raw",
    "--quoted-input": "the commands on keys take --escapes",
    "--sni": "use --server-name NAME",
    "--cacertdir --insecure": "certificates are always verified; use --cacert FILE, and --server-name NAME if needed",
    "--tls-ciphers --tls-ciphersuites": "ciphers cannot be chosen",
    "--scan --pattern --quoted-pattern --count": "use `redan ctl scan PATTERN`",
    "--rdb --functions-rdb": "use `redan export --rdb FILE`",
    "--replica": "use `redan ctl watch`",
    "--cluster": "use `redan ctl status`, `add`, `remove` and `shard`",
    "--stat": "use `redan ctl status`",
    "--version -v": "use `redan version`",
    "-r -i --eval --pipe --pipe-timeout --bigkeys --memkeys --memkeys-samples --hotkeys --keystats --latency "
    "--latency-history --latency-dist --intrinsic-latency --lru-test --show-pushes --verbose": (
        "use redis-cli itself, with a node's Redis port"
    ),
    "--ldb --ldb-sync-mode": "there is no Lua debugger",
}
REDIS_CLI_ADVICE: Final[Mapping[str, str]] = {flag: text for flags, text in _ADVICE.items() for flag in flags.split()}
