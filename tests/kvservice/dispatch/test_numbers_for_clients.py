"""A number that a Redis client has to send back survives Lua 5.1, which writes 14 significant digits."""

from kvservice.commands.generic.scan import POSITION_BITS
from kvservice.dispatch.status import FIRST_SESSION_IDS, UniqueIds
from kvservice.keyspace.slots import SLOTS


def survives_lua(number: int) -> bool:
    return f"{number:.14g}" == str(number)


def test_client_ids_have_at_most_14_digits_even_after_a_trillion_connections() -> None:
    assert all(survives_lua(UniqueIds(f"n{number}").next_session_id()) for number in range(100))
    assert survives_lua(FIRST_SESSION_IDS[-1] + 10**12)


def test_highest_scan_cursor_has_at_most_14_digits() -> None:
    assert survives_lua(SLOTS << POSITION_BITS)
