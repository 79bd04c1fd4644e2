"""What flags make of a stored value, which stays when they were not given. Pure.

For a list, `--KEY` and `--KEY-add` add entries, and `--KEY-rm` removes them by name. A text that cannot be read is a
`ValueError` with the flag's name.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from functools import partial
from typing import Any, TypeVar

from swarm.commands.common import parse
from swarm.model.specs import Labels

T = TypeVar("T")
Flags = Mapping[str, Any]
"""The flags that were given, by their keys. Others are absent."""
E = TypeVar("E", bound=StrEnum)


def flag_of(key: str) -> str:
    """`--reserve-cpu` for `reserve_cpu`."""
    return f"--{key.replace('_', '-')}"


def parsed(flags: Flags, key: str, parse_one: Callable[[str], T], stored: T) -> T:
    if key not in flags:
        return stored
    try:
        return parse_one(flags[key])
    except ValueError as error:
        raise ValueError(f"{flag_of(key)}: {error}") from None


def duration(flags: Flags, key: str, stored: float) -> float:
    return parsed(flags, key, parse.duration_s, stored)


def duration_or_default(text: str) -> float | None:
    """Parse a duration. `default` means the cluster's setting."""
    return None if text.strip().lower() == "default" else parse.duration_s(text)


def choice(flags: Flags, key: str, choices: type[E], stored: E) -> E:
    if key not in flags:
        return stored
    try:
        return choices(flags[key].strip().lower())
    except ValueError:
        raise ValueError(f"{flag_of(key)} {flags[key]!r} is not known: {', '.join(choices)}") from None


def listed(
    flags: Flags,
    key: str,
    stored: Sequence[T],
    parse_one: Callable[[str], T],
    name_of: Callable[[T], str],
    name_in: Callable[[str], str] = str,
    removes: Callable[[str, T], bool] | None = None,
) -> tuple[T, ...]:
    """The stored list after `--KEY-rm` has removed entries and `--KEY[-add]` has added or replaced some.

    `name_of` tells which entries cannot stand side by side: the later one replaces the earlier one. Two different ones in
    a single command are an error, since one of them would be lost silently. A text after `--KEY-rm` means the entry whose
    name `name_in` finds in it. Where that is not enough, `removes` says whether it means an entry.
    """
    flag = flag_of(key)
    means = removes or (lambda text, item: name_in(text) == name_of(item))
    gone: Sequence[str] = flags.get(f"{key}_rm", ())
    for text in gone:
        if not any(means(text, item) for item in stored):
            raise ValueError(f"{flag}-rm {text}: there is no such entry")
    typed: dict[str, T] = {}
    for text in (*flags.get(key, ()), *flags.get(f"{key}_add", ())):
        item = parse_one(text)
        if typed.setdefault(name_of(item), item) != item:
            raise ValueError(f"{flag} {text}: {name_of(item)} is given twice, with different values")
    kept = {name_of(item): item for item in stored if not any(means(text, item) for text in gone)}
    return tuple({**kept, **typed}.values())


def mapping(flags: Flags, key: str, stored: Labels) -> Labels:
    one = partial(parse.key_value, what=flag_of(key))
    return dict(listed(flags, key, tuple(stored.items()), one, lambda pair: pair[0]))


def named_texts(flags: Flags, key: str, stored: Sequence[str], separator: str) -> tuple[str, ...]:
    return listed(flags, key, stored, str, lambda entry: entry.partition(separator)[0])


def texts(flags: Flags, key: str, stored: Sequence[str]) -> tuple[str, ...]:
    return listed(flags, key, stored, str, str)
