"""Builds a long reply, one piece per step, in the representation that its session needs.

A Redis client gets RESP, another node gets packed pieces, and any other session gets Python values.

Guarantees: every representation equals ``LongReply.whole``. Long strings are not copied before they are sent.
Leaves to the caller: running other work between the steps.
"""

from __future__ import annotations

from collections.abc import Generator
from itertools import chain

from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.long_reply import KINDS, PART_BYTES, EncodedPart, LongReply, PackedPieces, Unrolled
from kvservice.protocol.reply import PairsReply, Reply, SetReply
from kvservice.protocol.reply_codec import encode_replies
from kvservice.protocol.session import REMOTE, Session

Making = Generator[None, None, Reply]


def takes_resp(session: Session) -> bool:
    """Return whether a session is a Redis client, the only kind that has its own socket."""
    return session.fd >= 0


def choose_pieces(session: Session, reply: LongReply) -> None:
    """Replace the pieces of a reply by encoded ones, if it has those and the session takes them."""
    if reply.in_resp is not None and takes_resp(session):
        elements, pieces_for = reply.in_resp
        count = elements // 2 if reply.kind is PairsReply and session.protocol == 3 else elements
        head: list[Reply] = [EncodedPart(_head(reply.kind, count, session.protocol))]
        reply.kind, reply.pieces = Unrolled, chain([head], pieces_for(session.protocol))


def made_for(session: Session, reply: LongReply, *, is_nested: bool = False) -> Making:
    """Return a generator that builds the reply for a session, one piece per step.

    ``is_nested``: it becomes an element of another reply, where no node expects packed pieces.
    """
    if reply.kind is int:
        return _counted(reply)
    if reply.kind is bytes or reply.kind is Unrolled:
        return _values(reply)
    if takes_resp(session):
        return _encoded(reply, session.protocol)
    return _packed(reply) if session.kind is REMOTE and not (reply.is_heavy or is_nested) else _values(reply)


def _counted(reply: LongReply) -> Making:
    count = 0
    for piece in reply.pieces:
        count += len(piece)
        yield
    return count


def _values(reply: LongReply) -> Making:
    elements: list[Reply] = []
    for piece in reply.pieces:
        elements += piece
        yield
    return reply.shaped(elements)


def _packed(reply: LongReply) -> Making:
    packed = PackedPieces([KINDS.index(reply.kind), reply.cursor])
    for piece in reply.pieces:
        if piece:
            packed.append(encode_replies(piece))
        yield
    return packed


def _encoded(reply: LongReply, protocol: int) -> Making:
    encode = encode_resp2 if protocol == 2 else encode_resp3
    parts = Unrolled()
    count = 0
    for piece in reply.pieces:
        elements = PairsReply(piece).pairs() if reply.kind is PairsReply and protocol == 3 else piece
        count += len(elements)
        if reply.is_heavy:
            parts += elements
        else:
            text = encode(elements)
            parts += [EncodedPart(text[at : at + PART_BYTES]) for at in range(0, len(text), PART_BYTES)]
        yield
    scanned = b"" if reply.cursor is None else b"*2\r\n" + encode([reply.cursor])
    parts.insert(0, EncodedPart(scanned + _head(reply.kind, count, protocol)))
    return parts


def _head(kind: type, count: int, protocol: int) -> bytes:
    if protocol == 3 and kind is dict:
        return b"%%%d\r\n" % (count // 2)
    return b"%b%d\r\n" % (b"~" if protocol == 3 and kind is SetReply else b"*", count)
