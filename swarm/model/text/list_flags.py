"""Words the warning for a flag that replaces a whole list, which is easily mistaken for one that adds to it."""

from __future__ import annotations

from collections.abc import Container, Iterable


def describe_removed_items(flag: str, before: Iterable[str], after: Container[str]) -> list[str]:
    """Return a warning that names every removed item, so that the user can restore them, or no warning if there is none."""
    removed = [item for item in before if item not in after]
    return [f"{flag} replaces the whole list; removed: {', '.join(removed)}"] if removed else []
