"""Recognizes missing and truncated files of a PostgreSQL database from their names and sizes. Pure.

The server starts without reading the tables, and `pg_isready` opens no database. The rules hold for any state that a
crash can leave, so they miss a table that was cut at a page boundary.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from itertools import chain

PAGE_BYTES = 8192
_RELATION_PATTERN = re.compile(r"[0-9]+(\.[0-9]+)?")
_VISIBILITY_MAP_PATTERN = re.compile(r"([0-9]+)_vm")
_CATALOG_MAP = "pg_filenode.map"


def find_file_damage(shared: Mapping[str, int], databases: Iterable[tuple[str, Mapping[str, int]]]) -> str:
    """Describe the first damaged file, or return an empty string.

    `shared` has the sizes of the files in `global`, and `databases` those of each directory in `base`, with its path.
    """
    count = 0
    for path, sizes in chain([("global", shared)], databases):
        count += path != "global"
        if sizes.get(_CATALOG_MAP) == 0:
            return f"{path}/{_CATALOG_MAP} is empty"
        for name, size in sorted(sizes.items()):
            if _RELATION_PATTERN.fullmatch(name) and size % PAGE_BYTES:
                return f"{path}/{name} ends in the middle of a page"
            # Only a table with pages has a visibility map. An unlogged table, which has an `_init` file, starts empty.
            match = _VISIBILITY_MAP_PATTERN.fullmatch(name)
            if match and size and not sizes.get(match[1]) and f"{match[1]}_init" not in sizes:
                return f"{path}/{match[1]} is {'empty' if match[1] in sizes else 'missing'}"
    return "base has no databases" if _CATALOG_MAP in shared and not count else ""
