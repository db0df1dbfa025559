"""SET and GET through TLS, as the default user and as one with limited permissions. Both servers sync every write.

Both servers have the same certificate and ask clients for none.
"""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from itertools import product
from tempfile import TemporaryDirectory
from typing import Final

from bench.lib.comparison import Figures
from bench.lib.load import Command, run_load
from bench.lib.servers import SIDES, Side, free_port, in_turn, make_server

COMMANDS: Final[tuple[Command, ...]] = ("set", "get")
PIPELINES: Final = (1, 16)
LIMITED: Final = ("--user", "app", "-a", "word")
TRIAL: Final = 10_000


def _options(side: Side, port: int, certificate: str, key: str) -> list[str]:
    if side == "redis":
        return ["--tls-port", str(port), "--tls-cert-file", certificate, "--tls-key-file", key]
    return ["--resp-tls-addr", f"127.0.0.1:{port}", "--tls-cert", certificate, "--tls-key", key]


def measure_tls(rounds: int, seconds: float, keys: int, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure with 50 clients; the servers take turns."""
    with ExitStack() as stack:
        folder = stack.enter_context(TemporaryDirectory())
        certificate, key = f"{folder}/node.crt", f"{folder}/node.key"
        line = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
        line += ["-subj", "/CN=127.0.0.1", "-keyout", key, "-out", certificate]
        subprocess.run(line, check=True, capture_output=True)
        ports = {side: free_port() for side in SIDES}
        for side, port in ports.items():
            options = [*_options(side, port, certificate, key), "--tls-auth-clients", "no"]
            server = stack.enter_context(make_server(side, "always", options))
            server.start()
            with server.client() as client:
                client.fill(keys)
                client.call(*b"ACL SETUSER app on >word ~key:* +@all -@dangerous +config|get".split())
        for user, command, pipeline in product(((), LIMITED), COMMANDS, PIPELINES):
            shape = {"pipeline": pipeline, "keys": keys, "options": ["--tls", "--cacert", certificate, *user]}
            trial = run_load(ports["redis"], command, requests=TRIAL * pipeline, **shape)
            name = f"{command.upper()}, pipeline {pipeline}{', limited user' if user else ''}"
            for round_number in range(rounds):
                for side in in_turn(round_number):
                    rate = run_load(ports[side], command, requests=int(trial.rate * seconds), **shape).rate
                    figures.add(side, rate, section="tls", name=name, unit="requests/s")
                    say(f"round {round_number + 1}: {side:5} {name}: {rate:,.0f}/s")
