"""Decides from a followed server's INFO when the switch is complete, and whether that server is still the primary.

Once the switch is requested, it is complete when two polls, a second apart, show the same change count and the cluster
has all that came before the first. Expiring keys do not count as changes, so they do not delay it.

A primary that has been deposed may not know it: Sentinel promotes a replica while CLIENT PAUSE blocks its messages to
the primary, and any client can send REPLICAOF NO ONE. But a promoted replica has left the primary's INFO. So each
replica that has been seen there and is missing or silent at the end is asked whether it still has the same history.

Guarantees: ``poll`` does not return True for a source that has become a replica, or while one of the replicas that it
was seen to have may be a primary.
Leaves to the caller: calling ``poll`` once a second.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.source import Source, change_count

REPLICA: Final = re.compile(r"ip=([^,\s]{1,100}),port=([1-9]\d{0,4}),state=(\w+)(?:.*,lag=(\d+))?")
"""INFO's line about a replica. An import announces no port."""
REPLICAS_MAX: Final = 32
LAG_SECONDS_MAX: Final = 2
"""A replica acknowledges once a second."""
PRIMARY, LOOPBACK = "primary", ("127.", "::1")
FROM_THE_PRIMARY: Final = "run the import again with the address of the primary"


class Switch:
    """The end of one import."""

    def __init__(self, source: Source, display: Display) -> None:
        self._source = source
        self._display = display
        self._changes: tuple[str | None, ...] = ()
        """The source's change count at the last poll during the switch."""
        self._has_announced = self._has_warned = False
        self._was_primary = self._has_sentinel = False
        self._replicas: dict[tuple[str, int], None] = {}
        """All that the source was seen to have, the oldest first."""

    @property
    def seen(self) -> list[str]:
        """What a resumed import must pass to ``recall``: words without spaces."""
        return [PRIMARY] * self._was_primary + [f"{host}:{port}" for host, port in self._replicas]

    def recall(self, seen: list[str]) -> None:
        """Take over what an earlier process has seen of the source."""
        self._was_primary |= PRIMARY in seen
        for host, _, port in (word.rpartition(":") for word in seen):
            if port.isdecimal():
                self._replicas[host, int(port)] = None

    def note(self, fields: dict[str, str]) -> None:
        """Note the role and the replicas in the source's INFO. Call it before the first copy too."""
        self._was_primary |= fields.get("role") == "master"
        for match in filter(None, map(REPLICA.match, fields.values())):
            self._replicas[match[1], int(match[2])] = None
        self._replicas = dict.fromkeys([*self._replicas][-REPLICAS_MAX:])

    def note_sentinel(self) -> None:
        """Note that a Sentinel monitors the source."""
        if not self._has_sentinel:
            self._has_sentinel = True
            self._display.say(
                "warning: Sentinel monitors the source, and fails over if it is paused; before CLIENT PAUSE, raise "
                "down-after-milliseconds on every Sentinel"
            )

    def announce(self) -> None:
        """Say, once, that the import has caught up."""
        if not self._has_announced:
            self._has_announced = True
            self._display.say("in sync; to switch, stop all writes to the source and press Ctrl-C (or send SIGTERM)")

    def poll(self, fields: dict[str, str], *, is_switching: bool, has_caught_up: bool) -> bool:
        """Take the source's INFO, and return whether the switch is complete. Raise MigrationError if it cannot be."""
        self.note(fields)
        if not is_switching:
            return False
        self._check_role(fields)
        before, self._changes = self._changes, change_count(fields)
        if not before:
            self._display.say("switching: waiting for one second without writes; press Ctrl-C again to give up")
        elif before == self._changes:
            if has_caught_up and fields.get("master_failover_state", "no-failover") == "no-failover":
                self._check_replicas(fields)
                return True
        elif not self._has_warned:
            self._has_warned = True
            self._display.say("the source still takes writes; following it until they stop")
        return False

    def _check_role(self, fields: dict[str, str]) -> None:
        # Port 0 is a FAILOVER that has chosen the import, and is about to be aborted.
        if fields.get("role") != "slave" or fields.get("master_port") == "0":
            return
        primary = f"{fields.get('master_host')}:{fields.get('master_port')}"
        if self._was_primary:
            raise MigrationError(f"it has become a replica of {primary}, so writes may be missing; {FROM_THE_PRIMARY}")
        if fields.get("master_link_status") == "down":
            raise MigrationError("it is a replica without a link to its primary, so writes may be missing")
        if self._has_sentinel:
            raise MigrationError(f"it is a replica, and Sentinel may have replaced {primary}; {FROM_THE_PRIMARY}")

    def _check_replicas(self, fields: dict[str, str]) -> None:
        attached = {
            (match[1], int(match[2]))
            for match in filter(None, map(REPLICA.match, fields.values()))
            if match[3] != "online" or int(match[4] or 0) <= LAG_SECONDS_MAX
        }
        for host, port in [each for each in self._replicas if each not in attached]:
            is_on_source = host.startswith(LOOPBACK) and not self._source.host.startswith(LOOPBACK)
            replica = replace(self._source, host=self._source.host if is_on_source else host, port=port)
            try:
                its_fields = replica.info()
            except (OSError, MigrationError) as error:
                raise MigrationError(
                    f"its replica {replica} has left and cannot be asked whether it was promoted ({error}). If it was, "
                    f"{FROM_THE_PRIMARY}. If not, the cluster has every write, and --release-deadlines ends the import"
                ) from None
            # A promotion changes the replication id. After a failover, a former replica may be the source itself.
            if its_fields.get("master_replid") != fields.get("master_replid"):
                is_primary = its_fields.get("role") == "master"
                what = "has become a primary" if is_primary else "follows another primary"
                raise MigrationError(f"its replica {replica} {what}, so writes may be missing; {FROM_THE_PRIMARY}")
