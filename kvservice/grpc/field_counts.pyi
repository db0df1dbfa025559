from google.protobuf.descriptor import Descriptor

type _Layout = dict[int, _Layout | None]

def layout_of(message: Descriptor) -> _Layout:
    """Return, by field number, the layout of each nested message, and None for a list of numbers.

    The type of message must not contain itself.
    """

def count_fields(message: bytes, layout: _Layout, count_max: int) -> tuple[int, int]:
    """Return the number of fields, and the field number of the last outer one that was counted. Raise ValueError.

    Counting stops above ``count_max``.
    """

def strings_in(message: bytes, number: int) -> list[bytes]:
    """Return the values of one repeated field of strings or messages. Raise ValueError."""

def count_json_values(text: bytearray) -> int:
    """Return one more than the number of commas outside strings."""
