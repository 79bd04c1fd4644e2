"""Interpolates variables such as `$NAME` and `${NAME:-default}` in Compose files.

A dollar sign that does not start a variable is literal, as in `$(date)`. Errors are raised as `ValueError`. They name
the variable but never show a value, which may be a password.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

from swarm.commands.compose.source.text import (
    TOO_LARGE_MESSAGE,
    TOTAL_CHARACTERS_MAX,
    ComposeError,
    PathBase,
    SourceText,
    Value,
    get_base,
    mark_base,
)

NESTING_DEPTH_MAX = 16
"""The maximum nesting depth of default values. Anything deeper is assumed to be a mistake."""
NOT_UTF8_MESSAGE = "not valid UTF-8 and cannot be sent to the cluster"

UnsetVariableCallback = Callable[[str], None]
"""A callback that receives the name of each referenced variable that is not set."""

_VARIABLE_PATTERN = re.compile(
    r"\$(?:(?P<dollar>\$)|(?P<name>[A-Za-z_]\w*)|\{(?P<braced>[A-Za-z_]\w*)(?P<rule>:?[-?+])?)", re.ASCII
)


_BASES_BY_VARIABLE = {"PWD": PathBase.PROJECT, "HOME": PathBase.HOME}
_BRACE_PATTERN = re.compile(r"\$\$|\$\{|\{\{[^{\n]*?\}\}|\}")
_TOO_LARGE_MESSAGE = (
    f"{TOO_LARGE_MESSAGE} after variable interpolation: at most {TOTAL_CHARACTERS_MAX} characters are allowed"
)


def interpolate(text: str, values: Mapping[str, str], on_unset: UnsetVariableCallback, depth: int = 0) -> str:
    """Return `text` with its variables replaced. Inserted values are not interpolated again."""
    parts: list[str] = []
    position = size = 0
    while (dollar := text.find("$", position)) >= 0:
        parts.append(text[position:dollar])
        match = _VARIABLE_PATTERN.match(text, dollar)
        if depth > NESTING_DEPTH_MAX:
            raise ValueError(f"more than {NESTING_DEPTH_MAX} variables are nested")
        if match is None:
            if text.startswith("{", dollar + 1):
                raise ValueError("invalid variable reference: write ${NAME}, or $$ for a literal $")
            parts.append("$")
            position = dollar + 1
            continue
        position = match.end()
        if match["dollar"]:
            parts.append("$")
        elif match["name"]:
            parts.append(_look_up_variable(match["name"], values, on_unset))
        else:
            end = _find_closing_brace(text, position)
            rest = text[position:end]
            if rest and not match["rule"]:
                raise ValueError(f"${{{match['braced']} ...}} is not a variable: write ${{NAME}} or ${{NAME:-default}}")
            parts.append(_expand_braced_variable(match["braced"], match["rule"] or "", rest, values, on_unset, depth))
            position = end + 1
        size += len(parts[-1])
        if size > TOTAL_CHARACTERS_MAX:
            raise ValueError(_TOO_LARGE_MESSAGE)
    result, base = "".join([*parts, text[position:]]), get_base(next(filter(None, parts), ""))
    return mark_base(SourceText(result), base) if base else result


def is_valid_utf8(text: str) -> bool:
    """Return True if `text` was decoded from valid UTF-8. Text that is not valid UTF-8 cannot be sent to the cluster."""
    return text.isascii() or not any("\ud800" <= character <= "\udfff" for character in text)


def _find_closing_brace(text: str, position: int) -> int:
    """Return the index of the closing brace that ends the variable reference being parsed at `position`. Templates such
    as `{{.Task.Slot}}` are skipped.
    """
    depth = 1
    for match in _BRACE_PATTERN.finditer(text, position):
        depth += {"${": 1, "}": -1}.get(match[0], 0)
        if not depth:
            return match.start()
    raise ValueError("a closing brace is missing")


def _look_up_variable(name: str, values: Mapping[str, str], on_unset: UnsetVariableCallback) -> str:
    if name not in values:
        on_unset(name)
    value = values.get(name, "")
    return mark_base(SourceText(value), _BASES_BY_VARIABLE[name]) if name in _BASES_BY_VARIABLE else value


def _expand_braced_variable(
    name: str, operator: str, operand: str, values: Mapping[str, str], on_unset: UnsetVariableCallback, depth: int
) -> str:
    """Return the expansion of `${NAME}`, `${NAME:-operand}`, `${NAME:?operand}` or `${NAME:+operand}`.

    Without the colon, an empty value is treated as set.
    """
    if not operator:
        return _look_up_variable(name, values, on_unset)
    is_set = bool(values.get(name)) if operator[0] == ":" else name in values
    if operator[-1] == "+":
        return interpolate(operand, values, on_unset, depth + 1) if is_set else ""
    if is_set:
        return _look_up_variable(name, values, on_unset)
    if operator[-1] == "-":
        return interpolate(operand, values, on_unset, depth + 1)
    raise ValueError(
        f"variable {name} must be set" + (f": {interpolate(operand, values, on_unset, depth + 1)}" if operand else "")
    )


def interpolate_tree(
    value: Value, values: Mapping[str, str], on_unset: UnsetVariableCallback, problems: list[str]
) -> Value:
    """Return the tree with the variables in its values replaced. Keys are not interpolated.

    Interpolation errors are appended to `problems`. Raises `ComposeError` if the tree becomes too large.
    """
    left = TOTAL_CHARACTERS_MAX

    def expand(text: SourceText) -> str:
        nonlocal left
        try:
            expanded = interpolate(text, values, on_unset)
        except ValueError as error:
            problems.append(f"{text.place}: {error}")
            return text
        if expanded == text:
            return text
        if not is_valid_utf8(expanded):
            problems.append(f"{text.place}: a variable in this value is {NOT_UTF8_MESSAGE}")
        left -= len(expanded)
        if left < 0:
            raise ComposeError([f"{text.place}: {_TOO_LARGE_MESSAGE}"])
        return expanded

    return map_string_values(value, expand)


def map_string_values(value: Value, transform: Callable[[SourceText], str]) -> Value:
    """Return the tree with `transform` applied to every string value, but not to keys."""
    if isinstance(value, SourceText):
        changed = transform(value)
        return (
            value
            if changed == value
            else mark_base(SourceText(changed, value.place, is_plain=False), get_base(changed))
        )
    if isinstance(value, list):
        return [map_string_values(item, transform) for item in value]
    if isinstance(value, dict):
        return {key: map_string_values(item, transform) for key, item in value.items()}
    return value
