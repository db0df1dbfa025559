from kvservice.state_machine.tables.history import Change

def encoded(changes: list[Change], with_previous: bool, index_base: int, enough_bytes: int) -> tuple[bytes, int]:
    """Encode changes until the output reaches ``enough_bytes``; return the bytes and the number of changes encoded.

    The output is the repeated field `changes` of a WatchResponse, so several outputs can be concatenated.
    ``index_base`` is added to each log index; it names the shard (grpc/change_feed).
    """
