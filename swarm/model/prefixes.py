"""Compares the beginnings of two sequences, such as names or the components of paths."""

from __future__ import annotations

from collections.abc import Sequence


def count_common_prefix(first: Sequence[str], second: Sequence[str]) -> int:
    """Return the number of leading elements that are equal in both sequences."""
    differences = (index for index, (one, other) in enumerate(zip(first, second, strict=False)) if one != other)
    return next(differences, min(len(first), len(second)))
