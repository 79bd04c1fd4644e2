"""Prints lists as tables, JSON or IDs, with Docker-style templates and filters.

`--format '{{.Name}}: {{.Ports}}'` prints one line per entry, `{{json .}}` prints all columns as JSON, and a format that
starts with `table` prints a table of its columns. `--filter KEY=VALUE` keeps the entries that match one of the given
values for every key.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Generic, TypeVar

from attrs import field

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import Context, report_usage_errors

V = TypeVar("V")

_PLACEHOLDER_PATTERN = re.compile(r"\{\{\s*(json\s+)?\.(\w*)\s*\}\}")
_DOCKER_COLUMN_ALIASES = {
    "image": "runs", "managerstatus": "manager", "createdat": "created", "updatedat": "updated", "endpoint": "ports",
}  # fmt: skip
"""A mapping from Docker's column names to the equivalent `swarm` column names."""
_PREFIX_MATCH_KEYS = ("id", "name")
"""The filter keys that match on a prefix of the value."""


@frozen
class Listing(Generic[V]):
    """Describes how the entries of a list are displayed and filtered."""

    header: tuple[str, ...]
    rows: Callable[[Sequence[V]], Iterable[Sequence[str]]]
    id_of: Callable[[V], str]
    keys: Mapping[str, Callable[[V], Iterable[str]]] = field(factory=dict)
    """A mapping from each filter key to a function that returns an entry's values. Values of `label` are `NAME=VALUE`."""


def show_list(context: Context, views: Iterable[V], listing: Listing[V]) -> None:
    """Print the list in the requested format. An unknown column or filter is a usage error."""
    with report_usage_errors():
        matching = apply_filters(views, context.filters, listing.keys)
        if context.is_template and not context.quiet:
            # Templates can also use the filter keys that have no column in the table.
            hidden = [key for key in listing.keys if key.upper() not in listing.header and key.isidentifier()]
            hidden = [key for key in hidden if key != "label"]
            rows = [
                tuple(map(output.sanitize, (*row, *(next(iter(listing.keys[key](view)), "") for key in hidden))))
                for view, row in zip(matching, listing.rows(matching), strict=True)
            ]
            _print_with_template(context.format, (*listing.header, *map(str.upper, hidden)), rows)
            return
    context.show(
        matching,
        [listing.id_of(view) for view in matching],
        lambda: output.print_table(listing.header, listing.rows(matching), no_truncate=context.whole),
    )


def apply_filters(
    views: Iterable[V], filters: Sequence[str], keys: Mapping[str, Callable[[V], Iterable[str]]]
) -> list[V]:
    """Return the views that match all filters. Raises `ValueError` for a malformed or unknown filter."""
    values_by_key: dict[str, list[str]] = {}
    for text in filters:
        key, equals, value = text.partition("=")
        if key not in keys or not equals:
            raise ValueError(f"--filter {text!r} is not valid: use KEY=VALUE with {', '.join(keys)}")
        values_by_key.setdefault(key, []).append(value)
    return [
        view
        for view in views
        if all(
            any(_matches_filter(key, value, keys[key](view)) for value in values)
            for key, values in values_by_key.items()
        )
    ]


def _matches_filter(key: str, filter_value: str, values: Iterable[str]) -> bool:
    for value in values:
        if value.casefold() == filter_value.casefold() or (
            key in _PREFIX_MATCH_KEYS and value.startswith(filter_value)
        ):
            return True
        if key.endswith("label") and "=" not in filter_value and value.partition("=")[0] == filter_value:
            return True
    return False


def format_labels(labels: Mapping[str, str]) -> list[str]:
    """Format labels as `NAME=VALUE`, the form that filters match against."""
    return [f"{name}={value}" for name, value in labels.items()]


def _print_with_template(template: str, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    columns = [name if name == "ID" else name.title().replace(" ", "") for name in header]
    template = template.replace("\\t", "\t").replace("\\n", "\n")
    is_table = template.startswith("table ")
    parts = template.removeprefix("table ").split("\t") if is_table else [template]
    lines = [[_fill_template(part, columns, row) for part in parts] for row in rows]
    if is_table:
        titles = dict(zip(columns, header, strict=True))
        output.print_table([_fill_template(part, columns, [titles[name] for name in columns]) for part in parts], lines)
    else:
        # The cells are sanitized, so any tabs and line breaks are the template's own.
        output.write("".join(f"{line}\n" for (line,) in lines))


def _fill_template(template: str, columns: Sequence[str], row: Sequence[str]) -> str:
    cells = dict(zip(columns, row, strict=True))
    folded = {name.casefold(): cell for name, cell in cells.items()}

    def fill_placeholder(match: re.Match[str]) -> str:
        as_json, name = match[1], match[2].casefold()
        if not name and as_json:
            return json.dumps(cells, ensure_ascii=False)
        cell = folded.get(name, folded.get(_DOCKER_COLUMN_ALIASES.get(name, "")))
        if cell is None:
            raise ValueError(
                f"--format: {match[0]} is not a column: use {', '.join(f'{{{{.{column}}}}}' for column in columns)}"
            )
        return json.dumps(cell, ensure_ascii=False) if as_json else cell

    filled = _PLACEHOLDER_PATTERN.sub(fill_placeholder, template)
    if "{{" in _PLACEHOLDER_PATTERN.sub("", template):
        raise ValueError(
            f"--format {template!r} supports only columns, as in {{{{.{columns[0]}}}}}, and {{{{json .}}}}"
        )
    return filled
