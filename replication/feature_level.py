"""How much of a cluster's log and state a version of the program can read, as one number.

Whatever an earlier version could not read (a command in the log, a table of the state) has the level of the first
version that can. A cluster uses it once every member has said in its greeting that it has reached this level.

Levels:

    1   keys, members, answers to request ids
    2   transactions, scripts, and what else is kept beside keys (kvservice/state_machine/tables/registry); which calls
    an entry
        has of other nodes (kvservice/protocol/origins)
    3   corrections of what entries do and answer; entries from before the level was reached replay as they did then
"""

from typing import Final

OLDEST_LEVEL: Final = 1
"""Of every version that says nothing else; a cluster has it until it is raised."""
NEWEST_LEVEL: Final = 3
"""What this version can read."""
CORRECTED_LEVEL: Final = 3
"""From this level on, entries do and answer what the corrections of level 3 say."""
