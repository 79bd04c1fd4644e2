"""Expands placeholders, using the subset of Go's text templates that Docker users know.

Supported forms include `{{.Service.Name}}`, `{{index .Service.Labels "com.example/tier"}}`, `{{join "-" .Service.Name
.Task.Slot}}`, `{{if eq .Task.Slot "1"}}first{{else}}later{{end}}`, and `{{"{{"}}` for two literal braces. Loops,
variables and formatting are not supported.

An unknown name, a missing label or a stray brace never expands to an empty string. It raises an error that names the
placeholder and lists the valid names. Branches that are not taken are checked too. Inserted text is not expanded again.

A short template can produce a huge string, because each nested `join` multiplies its length. Every expansion therefore
draws on an `ExpansionBudget`, which is charged before the work is done. The parser recurses at most `NESTING_DEPTH_MAX` levels
deep.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from typing import TypeAlias

from attrs import define, field, frozen

from swarm.model.text.quote import quote_input, truncate_input

TemplateValue: TypeAlias = "str | bool | Mapping[str, TemplateValue]"

LookupTables: TypeAlias = "Mapping[str, Mapping[str, str]]"
"""A map from the name of each template lookup function, such as `env`, to the table of keys and values that it looks up."""
NO_TABLES: LookupTables = {}
ENV_FUNCTION_NAME = "env"

USER_KEYED_MAPS = {
    ".Service.Labels": "the service has no label",
    ".Task.Secrets": "the task has no secret",
    ".Task.Configs": "the task has no config",
}
"""The maps whose keys are chosen by users, each with the error message for a missing key."""
NESTING_DEPTH_MAX = 16
"""The maximum nesting depth of parentheses and conditionals. Anything deeper is a mistake."""

LISTED_NAMES_MAX = 20
"""The maximum number of valid names that an error message lists for an unknown name."""

EXPANSION_STEPS_MAX = 30_000
"""The maximum number of steps in one template expansion on a node. A step processes one placeholder, token or escape,
and takes a few microseconds.
"""
CHARACTERS_PER_STEP = 16
"""The number of characters inside a placeholder's braces that are charged as one additional step of the expansion budget."""
EXPANSION_CHARACTERS_MAX = 4 << 20
"""The number of characters that one expansion's placeholders may read and build. Other text is not counted.

This is twice what Linux accepts as the arguments and environment of a process, and four times the largest config.
"""

_PLACEHOLDER_REST_PATTERN = re.compile(r"""(?:[^"`}]|"(?:[^"\\]|\\.)*"|`[^`]*`|\}(?!\}))*\}\}""", re.DOTALL)
"""Matches the rest of a placeholder after the opening `{{`. The alternatives start with different characters, so a
failed match takes linear time.
"""
_WHITESPACE_PATTERN = re.compile(r"\s*")

_TOKEN_PATTERN = re.compile(
    r"""\s*(?:(?P<field>(?:\.[A-Za-z_]\w*)+)|(?P<text>"(?:[^"\\]|\\.)*")|(?P<raw>`[^`]*`)"""
    r"""|(?P<word>[A-Za-z_]\w*)|(?P<sign>[()|])|(?P<other>\S+))"""
)
_STRING_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", '"': '"', "\\": "\\"}
_ESCAPE_HINT = 'to insert two literal braces, write {{"{{"}}'


class TemplateError(ValueError):
    """Raised when a placeholder cannot be expanded. The message names the placeholder and lists the valid names."""


class TemplateLimitError(TemplateError):
    """Raised when an expansion has exhausted its budget. The message contains no part of the template."""


@define
class ExpansionBudget:
    """The limit on the work that an expansion may do. All strings of a spec share one budget."""

    steps_max: int = EXPANSION_STEPS_MAX
    characters_max: int = EXPANSION_CHARACTERS_MAX
    steps: int = field(default=0, init=False)
    characters: int = field(default=0, init=False)

    def charge_steps(self, count: int) -> None:
        """Account for steps that are about to be taken. Raises `TemplateLimitError` if they exceed the budget."""
        self.steps += count
        if self.steps > self.steps_max:
            raise TemplateLimitError(
                f"there are too many placeholders, or they are too long: expansion is limited to {self.steps_max} steps"
            )

    def charge_characters(self, count: int) -> None:
        """Charge `count` characters to the budget before the text is used. Raises `TemplateLimitError` if the budget is
        exceeded.
        """
        self.characters += count
        if self.characters > self.characters_max:
            raise TemplateLimitError(f"the placeholders expand to more than {self.characters_max} characters")


def expand_template(
    text: str,
    values: Mapping[str, TemplateValue],
    tables: LookupTables = NO_TABLES,
    budget: ExpansionBudget | None = None,
) -> str:
    """Return `text` with its placeholders replaced by their values. Each of the `tables` becomes a lookup function.

    Raises `TemplateError`. Without a `budget`, the text gets its own default budget.
    """
    if "{{" not in text:
        return text
    budget = ExpansionBudget() if budget is None else budget
    parts = _TemplateEvaluator(list(_split_segments(text, budget)), values, tables, budget)
    expanded = parts.render_block(0)
    if parts.at < len(parts.parts):
        raise TemplateError(
            f"{truncate_input(parts.parts[parts.at].text)} has no matching {{{{if ...}}}}; {_ESCAPE_HINT}"
        )
    return expanded


# --- literals and conditionals -------------------------------------------------------------------------------------
@frozen
class _TemplateSegment:
    """A segment of a template: either literal text, or a placeholder with its tokens."""

    text: str
    tokens: tuple[_PlaceholderToken, ...] = ()

    @property
    def keyword(self) -> str:
        """The keyword `if`, `else` or `end`, or an empty string for any other segment."""
        word = self.tokens[0].text if self.tokens else ""
        return word if word in ("if", "else", "end") else ""


@frozen
class _PlaceholderToken:
    kind: str
    text: str


def _split_segments(text: str, budget: ExpansionBudget) -> Iterator[_TemplateSegment]:
    position = 0
    while (opening := text.find("{{", position)) >= 0:
        closing = _find_closing_braces(text, opening, budget)
        placeholder = text[opening : closing + 2]
        literal, body = text[position:opening], placeholder[2:-2]
        position = closing + 2
        # As in Go, `{{- ` trims the preceding whitespace, and ` -}}` trims the following whitespace.
        if body.startswith(("- ", "-\n")):
            literal, body = literal.rstrip(), body[1:]
        if literal:
            yield _TemplateSegment(literal)
        if body.endswith((" -", "\n-")):
            body = body[:-1]
            space = _WHITESPACE_PATTERN.match(text, position)
            assert space is not None, "the whitespace pattern must always match"
            position = space.end()
        if (comment := body.strip()).startswith("/*") and comment.endswith("*/"):
            continue
        tokens = tuple(_tokenize(body, placeholder, budget))
        if not tokens:
            raise TemplateError(f"{truncate_input(placeholder)} is empty; {_ESCAPE_HINT}")
        yield _TemplateSegment(placeholder, tokens)
    yield _TemplateSegment(text[position:])


def _find_closing_braces(text: str, opening: int, budget: ExpansionBudget) -> int:
    """Return the position of the `}}` that ends the placeholder at `opening`. Braces inside its quotes do not count."""
    budget.charge_steps(1)
    if text.find("}}", opening + 2) >= 0:
        # Scan just far enough to exhaust the budget.
        horizon = min(len(text), opening + (budget.steps_max - budget.steps + 1) * CHARACTERS_PER_STEP)
        match = _PLACEHOLDER_REST_PATTERN.match(text, opening + 2, horizon)
        end = horizon if match is None else match.end()
        budget.charge_steps((end - opening) // CHARACTERS_PER_STEP + text.count("\\", opening, end))
        if match is not None:
            return end - 2
    raise TemplateError(f"{text[opening : opening + 40]!r} is not closed by }}}}; {_ESCAPE_HINT}")


def _tokenize(body: str, placeholder: str, budget: ExpansionBudget) -> Iterator[_PlaceholderToken]:
    position, end = 0, len(body.rstrip())
    while position < end:
        budget.charge_steps(1)
        match = _TOKEN_PATTERN.match(body, position)
        assert match is not None and match.lastgroup is not None, "the token pattern must match any character"
        text = match.group(match.lastgroup)
        if match.lastgroup == "other":
            raise TemplateError(f"{truncate_input(placeholder)}: unexpected {quote_input(text)}; {_ESCAPE_HINT}")
        yield _PlaceholderToken(match.lastgroup, text)
        position = match.end()


@define
class _TemplateEvaluator:
    """An evaluator that renders the segments of a template in order."""

    parts: list[_TemplateSegment]
    values: Mapping[str, TemplateValue]
    tables: LookupTables
    budget: ExpansionBudget
    at: int = 0

    def render_block(self, depth: int) -> str:
        """Render the segments up to the `else` or `end` of the enclosing conditional."""
        output: list[str] = []
        while self.at < len(self.parts) and self.parts[self.at].keyword in ("", "if"):
            part = self.parts[self.at]
            self.at += 1
            if part.keyword:
                output.append(self._render_conditional(part, part.tokens[1:], depth + 1))
            elif part.tokens:
                output.append(
                    _PlaceholderEvaluator(part.text, part.tokens, self.values, self.tables, self.budget).render()
                )
            else:
                output.append(part.text)
        return "".join(output)

    def _render_conditional(
        self, opening: _TemplateSegment, condition: tuple[_PlaceholderToken, ...], depth: int
    ) -> str:
        if depth > NESTING_DEPTH_MAX:
            raise TemplateError(
                f"{truncate_input(opening.text)}: at most {NESTING_DEPTH_MAX} nested conditionals are allowed"
            )
        is_true = bool(_PlaceholderEvaluator(opening.text, condition, self.values, self.tables, self.budget).evaluate())
        # Render both branches, so that an error in the branch that is not taken is reported too.
        then, other = self.render_block(depth), ""
        end = self._take_segment(opening)
        if end.keyword == "else" and len(end.tokens) > 1:
            if end.tokens[1].text != "if":
                raise TemplateError(f"{truncate_input(end.text)} is invalid; write {{{{else}}}} or {{{{else if ...}}}}")
            other = self._render_conditional(end, end.tokens[2:], depth + 1)
        elif end.keyword == "else":
            other = self.render_block(depth)
            if self._take_segment(opening).keyword != "end":
                raise TemplateError(f"{truncate_input(opening.text)} has two {{{{else}}}} branches")
        return then if is_true else other

    def _take_segment(self, opening: _TemplateSegment) -> _TemplateSegment:
        if self.at == len(self.parts):
            raise TemplateError(f"{truncate_input(opening.text)} has no {{{{end}}}}; {_ESCAPE_HINT}")
        self.at += 1
        return self.parts[self.at - 1]


# --- one placeholder -----------------------------------------------------------------------------------------------
@define
class _PlaceholderEvaluator:
    """An evaluator for the tokens of one placeholder, which it reads from left to right."""

    placeholder: str
    tokens: tuple[_PlaceholderToken, ...]
    values: Mapping[str, TemplateValue]
    tables: LookupTables
    budget: ExpansionBudget
    at: int = 0

    def render(self) -> str:
        value = self.evaluate()
        if isinstance(value, bool):
            return str(value).lower()
        if isinstance(value, str):
            return value
        raise self.make_error(' is a map; select one entry, as in {{index .Service.Labels "name"}}')

    def evaluate(self) -> TemplateValue:
        """Evaluate the whole placeholder and return its value."""
        value = self._evaluate_pipeline(0)
        if self.at < len(self.tokens):
            raise self._make_error_with_names(f": unexpected {quote_input(self.tokens[self.at].text)}")
        return value

    def charge(self, value: TemplateValue) -> TemplateValue:
        """Charge the length of `value` to the expansion budget, and return `value`. The length represents the cost of
        comparing or copying the value.
        """
        if isinstance(value, str):
            self.budget.charge_characters(len(value))
        return value

    def make_error(self, message_suffix: str) -> TemplateError:
        return TemplateError(f"{truncate_input(self.placeholder)}{message_suffix}")

    def _make_error_with_names(self, message_suffix: str) -> TemplateError:
        return self.make_error(f"{message_suffix}; {describe_known_names(self.values, self.tables)}")

    def _peek_token(self) -> _PlaceholderToken | None:
        return self.tokens[self.at] if self.at < len(self.tokens) else None

    def _evaluate_pipeline(self, depth: int) -> TemplateValue:
        """Evaluate `call | call`. The result of the first call becomes the last operand of the second."""
        value = self._evaluate_call(depth, ())
        while (token := self._peek_token()) is not None and token.text == "|" and token.kind == "sign":
            self.at += 1
            value = self._evaluate_call(depth, (value,))
        return value

    def _evaluate_call(self, depth: int, piped_operands: tuple[TemplateValue, ...]) -> TemplateValue:
        """Evaluate `function operand...`, or a single operand."""
        token = self._peek_token()
        if token is None or token.kind != "word":
            if piped_operands:
                raise self._make_error_with_names(": the pipe `|` must be followed by a function")
            return self._evaluate_operand(depth)
        function = _TEMPLATE_FUNCTIONS.get(token.text) or (
            _make_lookup_function(token.text) if token.text in self.tables else None
        )
        if function is None:
            raise self._make_error_with_names(f": {quote_input(token.text)} is not a function")
        self.at += 1
        operands: list[TemplateValue] = []
        while (token := self._peek_token()) is not None and not (token.kind == "sign" and token.text in ")|"):
            operands.append(self._evaluate_operand(depth))
        return function(self, [*operands, *piped_operands])

    def _evaluate_operand(self, depth: int) -> TemplateValue:
        token = self._peek_token()
        if token is None or depth > NESTING_DEPTH_MAX:
            raise self._make_error_with_names(" is not complete")
        self.at += 1
        match token.kind:
            case "field":
                return self.charge(self._look_up_field(token.text))
            case "raw":
                return token.text[1:-1]
            case "text":
                return re.sub(r"\\(.)", lambda match: _STRING_ESCAPES.get(match[1], match[0]), token.text[1:-1])
            case "sign" if token.text == "(":
                value = self._evaluate_pipeline(depth + 1)
                closing = self._peek_token()
                if closing is None or closing.text != ")":
                    raise self.make_error(": a parenthesis is not closed")
                self.at += 1
                return value
            case _:
                raise self._make_error_with_names(f": unexpected {quote_input(token.text)}")

    def _look_up_field(self, path: str) -> TemplateValue:
        value: TemplateValue = self.values
        parent_path = ""
        for name in path[1:].split("."):
            if not isinstance(value, Mapping):
                raise self.make_error(f": {parent_path} is a string and has no field {quote_input(name)}")
            if name not in value and parent_path in USER_KEYED_MAPS:
                raise self.make_missing_key_error(name, parent_path, value)
            if name not in value:
                raise self._make_error_with_names(f": {parent_path}.{truncate_input(name)} is not known")
            value = value[name]
            parent_path += "." + name
        return value

    def make_missing_key_error(self, name: str, path: str, entries: Mapping[str, TemplateValue]) -> TemplateError:
        """Return the error for a key that is missing from the map at `path`."""
        return self.make_error(
            f": {USER_KEYED_MAPS.get(path, 'there is no')} {quote_input(name)} (available: {_format_available_names(entries)})"
        )


def _format_available_names(entries: Mapping[str, TemplateValue]) -> str:
    # Truncate before sorting: a spec can have thousands of labels, and cause this error once per argument.
    return ", ".join(sorted(map(truncate_input, islice(entries, LISTED_NAMES_MAX)))) or "none"


# --- functions -----------------------------------------------------------------------------------------------------
def _call_index(evaluator: _PlaceholderEvaluator, operands: list[TemplateValue]) -> TemplateValue:
    if len(operands) != 2 or not isinstance(operands[0], Mapping) or not isinstance(operands[1], str):
        raise evaluator.make_error(': `index` takes a map and a key, as in {{index .Service.Labels "name"}}')
    entries, key = operands[0], operands[1]
    if key not in entries:
        raise evaluator.make_missing_key_error(
            key, next((token.text for token in evaluator.tokens if token.kind == "field"), ""), entries
        )
    return evaluator.charge(entries[key])


def _call_join(evaluator: _PlaceholderEvaluator, operands: list[TemplateValue]) -> TemplateValue:
    texts = [operand for operand in operands if isinstance(operand, str)]
    if not texts or len(texts) != len(operands):
        raise evaluator.make_error(
            ': `join` takes a separator and strings, as in {{join "-" .Service.Name .Task.Slot}}'
        )
    separator, *items = texts
    evaluator.budget.charge_characters(sum(map(len, items)) + len(separator) * max(0, len(items) - 1))
    return separator.join(items)


def _make_lookup_function(table: str) -> Callable[[_PlaceholderEvaluator, list[TemplateValue]], TemplateValue]:
    """Return a template function that looks up a name in a table. As in a shell, `env` gives an empty string for an
    unset name.
    """

    def look_up(evaluator: _PlaceholderEvaluator, operands: list[TemplateValue]) -> TemplateValue:
        if len(operands) != 1 or not isinstance(operands[0], str):
            raise evaluator.make_error(f': `{table}` takes a name, as in {{{{{table} "name"}}}}')
        entries, name = evaluator.tables[table], operands[0]
        if name not in entries and table != ENV_FUNCTION_NAME:
            raise evaluator.make_error(
                f": the task has no {table} {quote_input(name)} (available: {_format_available_names(entries)})"
            )
        return evaluator.charge(entries.get(name, ""))

    return look_up


def _make_comparison_function(
    name: str, compare: Callable[[str, str], bool]
) -> Callable[[_PlaceholderEvaluator, list[TemplateValue]], TemplateValue]:
    """Return a template comparison function. The function compares its first argument with each remaining argument, and
    returns true if any comparison holds.
    """

    def evaluate(evaluator: _PlaceholderEvaluator, operands: list[TemplateValue]) -> TemplateValue:
        texts = [operand for operand in operands if isinstance(operand, str)]
        if len(texts) < 2 or len(texts) != len(operands) or (len(texts) > 2 and name != "eq"):
            raise evaluator.make_error(f': `{name}` compares two strings, as in {{{{if {name} .Task.Slot "1"}}}}')
        return any(compare(texts[0], text) for text in texts[1:])

    return evaluate


def _make_logic_function(name: str) -> Callable[[_PlaceholderEvaluator, list[TemplateValue]], TemplateValue]:
    """Return the template function `and` or `or`.

    `and` returns its first operand that is empty or false, and `or` its first operand that is not. If there is none,
    they return the last operand.
    """

    def evaluate(evaluator: _PlaceholderEvaluator, operands: list[TemplateValue]) -> TemplateValue:
        if not operands:
            raise evaluator.make_error(f": `{name}` requires at least one operand")
        return next((value for value in operands if bool(value) is (name == "or")), operands[-1])

    return evaluate


def _call_not(evaluator: _PlaceholderEvaluator, operands: list[TemplateValue]) -> TemplateValue:
    if len(operands) != 1:
        raise evaluator.make_error(": `not` requires exactly one operand")
    return not operands[0]


_TEMPLATE_FUNCTIONS: Mapping[str, Callable[[_PlaceholderEvaluator, list[TemplateValue]], TemplateValue]] = {
    "index": _call_index,
    "join": _call_join,
    "eq": _make_comparison_function("eq", operator.eq),
    "ne": _make_comparison_function("ne", operator.ne),
    "lt": _make_comparison_function("lt", operator.lt),
    "le": _make_comparison_function("le", operator.le),
    "gt": _make_comparison_function("gt", operator.gt),
    "ge": _make_comparison_function("ge", operator.ge),
    "and": _make_logic_function("and"),
    "or": _make_logic_function("or"),
    "not": _call_not,
}


def describe_known_names(values: Mapping[str, TemplateValue], tables: LookupTables = NO_TABLES) -> str:
    """Return a hint that lists the fields and functions available in placeholders, and how to write literal braces."""
    return f"known: {', '.join([*_iter_field_paths('', values), *_TEMPLATE_FUNCTIONS, *tables])}; {_ESCAPE_HINT}"


def _iter_field_paths(prefix: str, values: Mapping[str, TemplateValue]) -> Iterator[str]:
    for name, value in values.items():
        path = f"{prefix}.{name}"
        if not isinstance(value, Mapping) or path in USER_KEYED_MAPS:
            yield path
        else:
            yield from _iter_field_paths(path, value)
