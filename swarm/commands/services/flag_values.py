"""Applies flags to stored values. A value is left unchanged if its flag was not given.

For a list, `--KEY` and `--KEY-add` add entries, and `--KEY-rm` removes them by name. An invalid value raises a
`ValueError` that names the flag.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from functools import partial
from typing import Any, TypeVar

from swarm.commands.common import parse
from swarm.model.plain_fields import FieldKind, ListFlags, PlainField, replace_values
from swarm.model.specs import Labels

T = TypeVar("T")
Flags = Mapping[str, Any]
"""The flags that were given, by key. Flags that were not given are absent."""
E = TypeVar("E", bound=StrEnum)


def format_flag_name(key: str) -> str:
    """Convert a key such as `reserve_cpu` to its flag, `--reserve-cpu`."""
    return f"--{key.replace('_', '-')}"


def apply_value_flag(flags: Flags, key: str, parse_value: Callable[[str], T], current_value: T) -> T:
    if key not in flags:
        return current_value
    try:
        return parse_value(flags[key])
    except ValueError as error:
        raise ValueError(f"{format_flag_name(key)}: {error}") from None


def apply_duration_flag(flags: Flags, key: str, current_value: float) -> float:
    return apply_value_flag(flags, key, parse.parse_duration_s, current_value)


def parse_duration_or_default(text: str) -> float | None:
    """Parse a duration. Return None for `default`, which means the cluster's setting."""
    return None if text.strip().lower() == "default" else parse.parse_duration_s(text)


def apply_choice_flag(flags: Flags, key: str, choices: type[E], current_value: E) -> E:
    if key not in flags:
        return current_value
    try:
        return choices(flags[key].strip().lower())
    except ValueError:
        raise ValueError(
            f"{format_flag_name(key)} {flags[key]!r} is not valid: use one of {', '.join(choices)}"
        ) from None


def apply_list_flags(
    flags: Flags,
    key: str,
    current_entries: Sequence[T],
    parse_entry: Callable[[str], T],
    get_name: Callable[[T], str],
    parse_name: Callable[[str], str] = str,
    matches_removal: Callable[[str, T], bool] | None = None,
) -> tuple[T, ...]:
    """Apply the `--KEY`, `--KEY-add` and `--KEY-rm` flags to a stored list, and return the new list.

    `get_name` returns an entry's name, and a new entry replaces a stored entry with the same name. Giving two different
    entries with the same name in one command is an error, because one of them would be lost silently. `parse_name`
    extracts the name from a `--KEY-rm` value. If the name alone cannot identify the entry to remove, `matches_removal`
    decides whether a value matches an entry.
    """
    flag = format_flag_name(key)
    matches = matches_removal or (lambda text, item: parse_name(text) == get_name(item))
    removals: Sequence[str] = flags.get(f"{key}_rm", ())
    for text in removals:
        if not any(matches(text, item) for item in current_entries):
            raise ValueError(f"{flag}-rm {text}: there is no such entry")
    typed: dict[str, T] = {}
    for text in (*flags.get(key, ()), *flags.get(f"{key}_add", ())):
        item = parse_entry(text)
        if typed.setdefault(get_name(item), item) != item:
            raise ValueError(f"{flag} {text}: {get_name(item)} is given twice, with different values")
    remaining = {get_name(item): item for item in current_entries if not any(matches(text, item) for text in removals)}
    return tuple({**remaining, **typed}.values())


def apply_mapping_flags(flags: Flags, key: str, current_mapping: Labels) -> Labels:
    parse_entry = partial(parse.parse_key_value, label=format_flag_name(key))
    return dict(apply_list_flags(flags, key, tuple(current_mapping.items()), parse_entry, lambda pair: pair[0]))


def apply_named_text_flags(flags: Flags, key: str, current_entries: Sequence[str], separator: str) -> tuple[str, ...]:
    return apply_list_flags(flags, key, current_entries, str, lambda entry: entry.partition(separator)[0])


def apply_text_list_flags(flags: Flags, key: str, current_entries: Sequence[str]) -> tuple[str, ...]:
    return apply_list_flags(flags, key, current_entries, str, str)


def index_by_flag_key(fields: Iterable[PlainField]) -> dict[str, PlainField]:
    """Return the plain fields that have a flag, by the flag's key."""
    return {field.flag.name.removeprefix("--").replace("-", "_"): field for field in fields if field.flag}


def apply_plain_flags(flags: Flags, fields: Iterable[PlainField], runtime: T) -> T:
    """Return `runtime` with the flags of these plain fields applied."""
    values: dict[str, Any] = {}
    for key, field in index_by_flag_key(fields).items():
        if isinstance(field.flag, ListFlags) and field.flag.separator:
            values[field.path] = apply_named_text_flags(flags, key, field.get_value(runtime), field.flag.separator)
        elif field.kind is FieldKind.TEXT_LIST:
            values[field.path] = apply_text_list_flags(flags, key, field.get_value(runtime))
        elif key in flags:
            values[field.path] = flags[key]
    return replace_values(runtime, values)
