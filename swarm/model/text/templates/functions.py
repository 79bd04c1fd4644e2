"""Implements Go's built-in template functions, and SwarmKit's `join`, `env`, `secret` and `config`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TypeAlias

from swarm.classes import frozen
from swarm.model.text.quote import quote_input
from swarm.model.text.templates.budget import ExpansionBudget
from swarm.model.text.templates.errors import ESCAPE_HINT, DataProblem, Location, Problem
from swarm.model.text.templates.escaping import escape_html, escape_javascript, escape_url_query
from swarm.model.text.templates.formatting import format_line, format_printf, format_values
from swarm.model.text.templates.values import (
    USER_KEYED_MAPS,
    Byte,
    Composite,
    TemplateValue,
    Value,
    decode_text,
    describe_type,
    encode_text,
    format_available_names,
    require_string,
)

LookupTables: TypeAlias = "Mapping[str, Mapping[str, str]]"
"""A map from the name of each template lookup function, such as `env`, to the table of keys and values that it looks up."""
NO_TABLES: LookupTables = {}
ENV_FUNCTION_NAME = "env"
NO_VALUE = b"<no value>"
"""The text that Go prints for a placeholder whose value is nil."""

_JOIN_USAGE = '`join` takes a separator and strings, as in {{join "-" .Service.Name .Task.Slot}}'
_INDEX_USAGE = '`index` takes a map and a key, as in {{index .Service.Labels "name"}}, or a string and a position'
_SLICE_USAGE = "`slice` takes a string and up to two positions, as in {{slice .Task.ID 0 8}}"
_PRINTF_USAGE = '`printf` takes a format and values, as in {{printf "%03s" .Task.Slot}}'
_LEN_USAGE = "`len` takes a string or a map"
_CALL_USAGE = "`call` takes a function value, and the context has none"


@frozen
class Function:
    """A template function and the number of arguments that it accepts."""

    call: Callable[[Sequence[Value], ExpansionBudget], Value]
    arguments_min: int = 0
    arguments_max: int | None = None
    usage: str = ""

    def check_argument_count(self, count: int) -> None:
        """Raise a `Problem` unless the function accepts this many arguments."""
        if count < self.arguments_min or (self.arguments_max is not None and count > self.arguments_max):
            raise Problem(f"wrong number of arguments: {self.usage}")


def _call_index(arguments: Sequence[Value], budget: ExpansionBudget) -> Value:
    item, *keys = arguments
    if item is None:
        raise Problem(f"cannot index nil: {_INDEX_USAGE}")
    for key in keys:
        if isinstance(item, bytes):
            item = Byte(item[_require_position(key, len(item) - 1, _INDEX_USAGE)])
        elif isinstance(item, Composite) and item.is_map:
            # Unlike `.Service.Labels.name`, `index` is not affected by SwarmKit's option `missingkey=error`.
            name = decode_text(require_string(key, _INDEX_USAGE))
            item = item.read_entry(name) if name in item.entries else b""
        else:
            raise Problem(f"cannot index {describe_type(item)}: {_INDEX_USAGE}")
    budget.charge_characters(len(item) if isinstance(item, bytes) else 0)
    return item


def _call_slice(arguments: Sequence[Value], budget: ExpansionBudget) -> Value:
    data = require_string(arguments[0], _SLICE_USAGE)
    positions = [_require_position(value, len(data), _SLICE_USAGE) for value in arguments[1:]]
    start, end = (*positions, *(0, len(data))[len(positions) :])
    if start > end:
        raise DataProblem("the slice starts after its end")
    budget.charge_characters(end - start)
    return data[start:end]


def _require_position(value: Value, position_max: int, usage: str) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise Problem(f"expected an integer, not {describe_type(value)}: {usage}")
    if not 0 <= value <= position_max:
        raise DataProblem("the position is outside the string")
    return value


def _call_len(arguments: Sequence[Value], budget: ExpansionBudget) -> Value:
    value = arguments[0]
    return len(value.entries if isinstance(value, Composite) and value.is_map else require_string(value, _LEN_USAGE))


def _call_join(arguments: Sequence[Value], budget: ExpansionBudget) -> Value:
    separator, *items = (require_string(value, _JOIN_USAGE) for value in arguments)
    budget.charge_characters(sum(map(len, items)) + len(separator) * max(0, len(items) - 1))
    return separator.join(items)


def _call_printf(arguments: Sequence[Value], budget: ExpansionBudget) -> Value:
    return format_printf(require_string(arguments[0], _PRINTF_USAGE), arguments[1:], budget)


def _call_escaper(
    escape: Callable[[bytes, ExpansionBudget], bytes], arguments: Sequence[Value], budget: ExpansionBudget
) -> Value:
    return escape(format_values([NO_VALUE if value is None else value for value in arguments], budget), budget)


def _refuse_call(arguments: Sequence[Value], budget: ExpansionBudget) -> Value:
    raise Problem(_CALL_USAGE)


def _make_comparison_problem(left: Value, right: Value) -> Problem:
    hint = "; .Task.Slot and labels are strings, so put the number in quotes"
    return Problem(
        f"cannot compare {describe_type(left)} with {describe_type(right)}"
        f"{hint if {type(left), type(right)} == {bytes, int} else ''}"
    )


def _is_equal(left: Value, right: Value) -> bool:
    if left is None or right is None:
        other = right if left is None else left
        return other is None or (isinstance(other, Composite) and not other)  # SwarmKit's empty maps are nil
    if isinstance(left, Composite) or isinstance(right, Composite):
        raise Problem("comparing maps and structs is not supported")
    if describe_type(left) != describe_type(right):
        raise _make_comparison_problem(left, right)
    return left == right


def _is_less(left: Value, right: Value) -> bool:
    if isinstance(left, bytes) and isinstance(right, bytes):
        return left < right
    is_same_type = describe_type(left) == describe_type(right)
    if is_same_type and isinstance(left, int | float) and isinstance(right, int | float) and type(left) is not bool:
        return left < right
    raise _make_comparison_problem(left, right)


def _make_comparison(name: str, compare: Callable[[Value, Value], bool]) -> Function:
    """Return a function that compares its first argument with each other argument, until a comparison holds."""
    return Function(
        lambda arguments, budget: any(compare(arguments[0], other) for other in arguments[1:]),
        2,
        None if name == "eq" else 2,
        f'`{name}` compares two values, as in {{{{if {name} .Task.Slot "1"}}}}',
    )


SHORT_CIRCUIT_TRUTH = {"and": False, "or": True}
"""The truth value of an argument at which `and` or `or` stops and returns that argument."""


def _make_logic_function(name: str) -> Function:
    return Function(
        lambda arguments, budget: next(
            (value for value in arguments if bool(value) is SHORT_CIRCUIT_TRUTH[name]), arguments[-1]
        ),
        1,
        usage=f"`{name}` requires at least one operand",
    )


FUNCTIONS: Mapping[str, Function] = {
    "and": _make_logic_function("and"),
    "or": _make_logic_function("or"),
    "not": Function(lambda arguments, budget: not arguments[0], 1, 1, "`not` requires exactly one operand"),
    "eq": _make_comparison("eq", _is_equal),
    "ne": _make_comparison("ne", lambda left, right: not _is_equal(left, right)),
    "lt": _make_comparison("lt", _is_less),
    "le": _make_comparison("le", lambda left, right: not _is_less(right, left)),
    "gt": _make_comparison("gt", lambda left, right: _is_less(right, left)),
    "ge": _make_comparison("ge", lambda left, right: not _is_less(left, right)),
    "index": Function(_call_index, 1, usage=_INDEX_USAGE),
    "slice": Function(_call_slice, 1, 3, _SLICE_USAGE),
    "len": Function(_call_len, 1, 1, _LEN_USAGE),
    "join": Function(_call_join, 1, usage=_JOIN_USAGE),
    "print": Function(format_values),
    "println": Function(format_line),
    "printf": Function(_call_printf, 1, usage=_PRINTF_USAGE),
    "html": Function(partial(_call_escaper, escape_html)),
    "js": Function(partial(_call_escaper, escape_javascript)),
    "urlquery": Function(partial(_call_escaper, escape_url_query)),
    "call": Function(_refuse_call, 1, usage=_CALL_USAGE),
}
COMPARISON_NAMES = ("eq", "ne", "lt", "le", "gt", "ge")
BASIC_FUNCTION_NAMES = frozenset(("and", "or", "not", "index", "join", *COMPARISON_NAMES))


def make_lookup_function(table_name: str, table: Mapping[str, str], location: Location) -> Function:
    """Return a function that looks up a name in a table. As in a shell, `env` gives an empty string for an unset name."""
    usage = f'`{table_name}` takes a name, as in {{{{{table_name} "name"}}}}'

    def look_up(arguments: Sequence[Value], budget: ExpansionBudget) -> Value:
        name = decode_text(require_string(arguments[0], usage))
        if name not in table and table_name != ENV_FUNCTION_NAME:
            raise make_missing_name_problem(f"the task has no {table_name}", name, table, location)
        data = encode_text(table.get(name, ""))
        budget.charge_characters(len(data))
        return data

    return Function(look_up, 1, 1, usage)


def make_missing_name_problem(reason: str, name: str, names: Iterable[str], location: Location) -> DataProblem:
    """Return the problem for an argument that is not among the `names`.

    The message quotes the argument only if the placeholder spells it out, since a computed one could be a secret.
    """
    available = f"(available: {format_available_names(names)})"
    detail = f"{reason} {quote_input(name)} {available}" if location.has_literal(name) else ""
    return DataProblem(f"{reason} of that name {available}", detail)


def describe_known_names(values: Mapping[str, TemplateValue], tables: LookupTables = NO_TABLES) -> str:
    """Return a hint that lists the fields and functions available in placeholders, and how to write literal braces."""
    return f"known: {', '.join([*list_field_paths('', values), *FUNCTIONS, *tables])}; {ESCAPE_HINT}"


def list_field_paths(prefix: str, values: Mapping[str, TemplateValue]) -> Iterator[str]:
    """Yield the path of each string and map below the struct at `prefix`."""
    for name, value in values.items():
        path = f"{prefix}.{name}"
        if not isinstance(value, Mapping) or path in USER_KEYED_MAPS:
            yield path
        else:
            yield from list_field_paths(path, value)
