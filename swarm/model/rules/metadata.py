"""Size limits for the labels and other free-form fields of a network, secret, config or CSI volume.

A listing returns these fields of all objects in one reply, so a few oversized objects would break it for every user.
Services have their own limits, in `limits.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import chain

from swarm.classes import frozen

METADATA_ENTRIES_MAX = 1_000
METADATA_BYTES_MAX = 32 << 10


@frozen
class MetadataSize:
    """The size of all free-form fields of one object."""

    entries: int = 0
    size_bytes: int = 0


def measure_metadata(*fields: Collection[str]) -> MetadataSize:
    """Return the total size of these lists and maps of strings. Both the keys and the values of a map count."""
    values = [field.values() for field in fields if isinstance(field, Mapping)]
    return MetadataSize(sum(map(len, fields)), len("".join(chain(*fields, *values)).encode(errors="replace")))


def find_metadata_problem(size: MetadataSize, stored_size: MetadataSize | None = None) -> str | None:
    """Return an error message if an object's free-form fields exceed a size limit, otherwise None.

    `stored_size` is the size of the stored object. An earlier release may have had higher limits, so an oversized
    object is accepted as long as it does not grow.
    """
    stored_size = stored_size or MetadataSize()
    if size.entries > max(METADATA_ENTRIES_MAX, stored_size.entries):
        return f"the labels and options have {size.entries} entries; at most {METADATA_ENTRIES_MAX} are allowed"
    if size.size_bytes > max(METADATA_BYTES_MAX, stored_size.size_bytes):
        return f"the labels and options have {size.size_bytes} bytes; at most {METADATA_BYTES_MAX} are allowed"
    return None
