"""CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO: the settings of client-side caching.

Reference: Redis `tracking.c` and `clientCommand`, for the texts and the order of checks.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.errors import NotWithShards, RequestError
from kvservice.node.commands.other_nodes import has_other_nodes
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import OK, Reply, SetReply
from kvservice.protocol.session import Kind, Routing
from kvservice.protocol.table import Args
from kvservice.protocol.tracking_mode import MODE_OF_CACHING, TrackingMode

SWITCHING = "before disabling tracking for this client, and then re-enabling it with a different mode."


def tracking(call: ServerCall, args: Args) -> Reply:
    """Turn client-side caching invalidations on or off for this connection."""
    mode, prefixes, asks = _options_of(args[3:], partial(_check_redirect, call))
    switch, present = args[2].upper(), call.session.tracking
    if switch == b"ON":
        _check(mode, prefixes, asks, present)
        mode.asks = asks.pop() if asks else ""
        mode.prefixes = dict.fromkeys(prefixes or [b""] * mode.is_broadcast)
        mode.may_have_cached = mode.asks != "optin" or (present is not None and present.may_have_cached)
        if present is not None:
            # Prefixes add up.
            mode.prefixes = present.prefixes | mode.prefixes
            mode.is_marked = present.is_marked
        call.service.track(call.session, mode)
    elif switch == b"OFF":
        call.service.track(call.session, None)
    else:
        raise RequestError(SYNTAX_ERROR)
    return OK


def tracks_at_once(args: Args) -> bool:
    """Return whether a CLIENT TRACKING asks for invalidations even without a later CLIENT CACHING YES."""
    try:
        mode, _prefixes, asks = _options_of(args[3:], lambda _client_id: None)
    except RequestError:
        return False
    return args[2].upper() == b"ON" and (mode.is_broadcast or "optin" not in asks)


def caching_mode(args: Args) -> str | None:
    """Return the tracking mode in which a CLIENT CACHING is valid; None if its argument is unknown."""
    return MODE_OF_CACHING.get(args[2].upper())


def _check_redirect(call: ServerCall, client_id: int) -> None:
    """Raise RequestError unless a client is connected to this node, which alone knows what the caller has read."""
    # A gRPC Pipeline has an id too, but cannot receive invalidations.
    if (receiver := call.node.sessions.get(client_id)) is not None and receiver.kind is not Kind.CALL:
        return
    text = "The client ID you want redirect to does not exist"
    if has_other_nodes(call):
        text += f" on node {call.node.config.name}; connect both clients to one node, or use RESP3 without REDIRECT"
    raise RequestError(text)


def _options_of(options: Args, check_client: Callable[[int], None]) -> tuple[TrackingMode, list[bytes], set[str]]:
    """Parse the options into a mode, the prefixes, and which of OPTIN and OPTOUT are given. Raise RequestError."""
    mode = TrackingMode()
    prefixes: list[bytes] = []
    asks: set[str] = set()
    words = iter(options)
    for word in words:
        option = word.upper()
        if option in (b"REDIRECT", b"PREFIX") and (value := next(words, None)) is not None:
            if option == b"PREFIX":
                prefixes.append(value)
                continue
            if mode.redirect:
                raise RequestError("A client can only redirect to a single other client")
            mode.redirect = integer(value)
            check_client(mode.redirect)
        elif option == b"BCAST":
            mode.is_broadcast = True
        elif option in (b"OPTIN", b"OPTOUT"):
            asks.add(option.decode().lower())
        elif option == b"NOLOOP":
            mode.no_loop = True
        else:
            raise RequestError(SYNTAX_ERROR)
    return mode, prefixes, asks


def _check(mode: TrackingMode, prefixes: list[bytes], asks: set[str], present: TrackingMode | None) -> None:
    """Raise RequestError if options conflict with each other or with the connection's current mode."""
    if prefixes and not mode.is_broadcast:
        raise RequestError("PREFIX option requires BCAST mode to be enabled")
    if present is not None and present.is_broadcast != mode.is_broadcast:
        raise RequestError(f"You can't switch BCAST mode on/off {SWITCHING}")
    if mode.is_broadcast and asks:
        raise RequestError("OPTIN and OPTOUT are not compatible with BCAST")
    if len(asks) > 1:
        raise RequestError("You can't specify both OPTIN mode and OPTOUT mode")
    if present is not None and asks and present.asks not in ("", *asks):
        raise RequestError(f"You can't switch OPTIN/OPTOUT mode {SWITCHING}")
    existing = [] if present is None else sorted(present.prefixes)
    overlapping = _overlapping([*existing, *prefixes])
    for at, prefix in enumerate(prefixes):
        if prefix in overlapping:
            _refuse_overlap(prefix, existing, "an existing")
            _refuse_overlap(prefix, prefixes[at + 1 :], "another provided")


def _overlapping(prefixes: list[bytes]) -> set[bytes]:
    """Return the prefixes that start with another one, or that another one starts with."""
    found: set[bytes] = set()
    shortest: bytes | None = None
    for prefix in sorted(prefixes):
        if shortest is not None and prefix.startswith(shortest):
            found |= {shortest, prefix}
        else:
            shortest = prefix
    return found


def _refuse_overlap(prefix: bytes, others: list[bytes], which: str) -> None:
    """Raise RequestError if a prefix overlaps with one of some others, and name the first."""
    for other in others:
        if prefix.startswith(other) or other.startswith(prefix):
            first, second = (each.decode("utf-8", "surrogateescape") for each in (prefix, other))
            raise RequestError(
                f"Prefix '{first}' overlaps with {which} prefix '{second}'. "
                "Prefixes for a single client must not overlap."
            )


def caching(call: ServerCall, args: Args) -> Reply:
    """Choose whether what the next command reads is remembered."""
    mode, word = call.session.tracking, args[2].upper()
    if mode is None:
        raise RequestError(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
        )
    wanted = caching_mode(args)
    if wanted is None:
        raise RequestError(SYNTAX_ERROR)
    if mode.asks != wanted:
        raise RequestError(
            f"CLIENT CACHING {word.decode()} is only valid when tracking is enabled in {wanted.upper()} mode."
        )
    if call.session.routing is Routing.RELAYED and call.node.shard_map.plan is not None:
        # rueidis ignores this reply, and would cache what it reads next without ever getting an invalidation.
        call.ends_session = True
        raise NotWithShards("with shards, client-side caching works only on the cluster port (cluster_addr)")
    mode.is_marked = mode.may_have_cached = True
    return OK


def getredir(call: ServerCall, _args: Args) -> Reply:
    """Return the id of the connection that receives the invalidations: 0 without REDIRECT, -1 if tracking is off."""
    mode = call.session.tracking
    return -1 if mode is None else mode.redirect


def trackinginfo(call: ServerCall, _args: Args) -> Reply:
    """Return this connection's tracking settings."""
    mode = call.session.tracking
    if mode is None:
        return {b"flags": SetReply([b"off"]), b"redirect": -1, b"prefixes": []}
    flags = [
        (b"on", True),
        (b"bcast", mode.is_broadcast),
        (mode.asks.encode(), bool(mode.asks)),
        (b"caching-yes" if mode.asks == "optin" else b"caching-no", mode.is_marked and bool(mode.asks)),
        (b"noloop", mode.no_loop),
        (b"broken_redirect", mode.is_broken),
    ]
    return {
        b"flags": SetReply([flag for flag, is_so in flags if is_so]),
        b"redirect": mode.redirect,
        b"prefixes": [*sorted(mode.prefixes)],
    }
