"""Expands texts with placeholders: the part of Go's text templates that users of Docker know. Pure.

`{{.Service.Name}}`, `{{index .Service.Labels "com.example/tier"}}`, `{{join "-" .Service.Name .Task.Slot}}`, `{{if eq
.Task.Slot "1"}}first{{else}}later{{end}}`, `{{"{{"}}` for two braces; no loops, variables or formats.

An unknown name, a missing label or a stray brace is an error that names the placeholder and lists what exists; it never
becomes an empty text. Branches that are not taken are checked too. Inserted text is not expanded again.

A short template can describe a huge text: each nested `join` multiplies its length. Every expansion therefore draws on a
`Budget`, which is charged before the work is done. The parser recurses at most `DEPTH_MAX` levels deep.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from typing import TypeAlias

from attrs import define, field, frozen

from swarm.model.text.quote import brief, quoted

Value: TypeAlias = "str | bool | Mapping[str, Value]"

Tables: TypeAlias = "Mapping[str, Mapping[str, str]]"
"""By function, what it returns for each name."""
NO_TABLES: Tables = {}
ENV = "env"

SETS = {
    ".Service.Labels": "the service has no label",
    ".Task.Secrets": "the task gets no secret",
    ".Task.Configs": "the task gets no config",
}
"""Sets whose names are chosen by users, with the error text for a missing name."""
DEPTH_MAX = 16
"""Parentheses and choices nested in each other. More than this is a mistake, not a template."""

SHOWN_MAX = 20
"""Existing names that are listed when an unknown one is used."""

STEPS_MAX = 30_000
"""The step budget of one expansion on a node. A step is a placeholder, token or escape: a few microseconds."""
CHARACTERS_PER_STEP = 16
"""Scanning this many characters between the braces counts as one more step."""
CHARACTERS_MAX = 4 << 20
"""The number of characters that one expansion's placeholders may read and build. Other text is not counted.

This is twice what Linux accepts as the arguments and environment of a process, and four times the largest config.
"""

_UNTIL_CLOSING = re.compile(r"""(?:[^"`}]|"(?:[^"\\]|\\.)*"|`[^`]*`|\}(?!\}))*\}\}""", re.DOTALL)
"""The alternatives begin with different characters, so a failing match takes linear time."""
_SPACE = re.compile(r"\s*")

_TOKEN = re.compile(
    r"""\s*(?:(?P<field>(?:\.[A-Za-z_]\w*)+)|(?P<text>"(?:[^"\\]|\\.)*")|(?P<raw>`[^`]*`)"""
    r"""|(?P<word>[A-Za-z_]\w*)|(?P<sign>[()|])|(?P<other>\S+))"""
)
_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", '"': '"', "\\": "\\"}
_ESCAPE_HINT = 'for two literal braces write {{"{{"}}'


class TemplateError(ValueError):
    """A placeholder cannot be expanded. The text names it and lists what exists."""


class TemplateLimitError(TemplateError):
    """An expansion has exhausted its budget. The message contains no part of the template."""


@define
class Budget:
    """The work that an expansion may do. All texts of a spec share one budget."""

    steps_max: int = STEPS_MAX
    characters_max: int = CHARACTERS_MAX
    steps: int = field(default=0, init=False)
    characters: int = field(default=0, init=False)

    def charge_steps(self, count: int) -> None:
        """Account for steps that are about to be taken. Raises `TemplateLimitError` if they exceed the budget."""
        self.steps += count
        if self.steps > self.steps_max:
            raise TemplateLimitError(f"the placeholders are too many or too long: the limit is {self.steps_max} steps")

    def charge_characters(self, count: int) -> None:
        """Account for a text that is about to be used. Raises `TemplateLimitError` if it exceeds the budget."""
        self.characters += count
        if self.characters > self.characters_max:
            raise TemplateLimitError(f"the placeholders expand to more than {self.characters_max} characters")


def expand(text: str, values: Mapping[str, Value], tables: Tables = NO_TABLES, budget: Budget | None = None) -> str:
    """Return `text` with its placeholders replaced by their values. Each of the `tables` is a function that takes a name.

    Raises `TemplateError`. Without a `budget`, the text gets a default one of its own.
    """
    if "{{" not in text:
        return text
    budget = Budget() if budget is None else budget
    parts = _Parts(list(_parts(text, budget)), values, tables, budget)
    found = parts.block(0)
    if parts.at < len(parts.parts):
        raise TemplateError(f"{brief(parts.parts[parts.at].text)} belongs to no {{{{if ...}}}}; {_ESCAPE_HINT}")
    return found


# --- text and choices ----------------------------------------------------------------------------------------------
@frozen
class _Part:
    """A piece of the text: literal text, or a placeholder with its tokens."""

    text: str
    tokens: tuple[_Token, ...] = ()

    @property
    def keyword(self) -> str:
        """`if`, `else` or `end`; empty for a placeholder that is replaced by a text."""
        word = self.tokens[0].text if self.tokens else ""
        return word if word in ("if", "else", "end") else ""


@frozen
class _Token:
    kind: str
    text: str


def _parts(text: str, budget: Budget) -> Iterator[_Part]:
    position = 0
    while (opening := text.find("{{", position)) >= 0:
        closing = _find_closing(text, opening, budget)
        placeholder = text[opening : closing + 2]
        literal, body = text[position:opening], placeholder[2:-2]
        position = closing + 2
        if body.startswith(("- ", "-\n")):
            literal, body = literal.rstrip(), body[1:]
        if literal:
            yield _Part(literal)
        if body.endswith((" -", "\n-")):
            body = body[:-1]
            space = _SPACE.match(text, position)
            assert space is not None, "the pattern matches the empty string"
            position = space.end()
        if (comment := body.strip()).startswith("/*") and comment.endswith("*/"):
            continue
        tokens = tuple(_tokens(body, placeholder, budget))
        if not tokens:
            raise TemplateError(f"{brief(placeholder)} is empty; {_ESCAPE_HINT}")
        yield _Part(placeholder, tokens)
    yield _Part(text[position:])


def _find_closing(text: str, opening: int, budget: Budget) -> int:
    """Return the position of the `}}` that ends the placeholder at `opening`. Braces inside its quotes do not count."""
    budget.charge_steps(1)
    if text.find("}}", opening + 2) >= 0:
        # Scan just far enough to exhaust the budget.
        horizon = min(len(text), opening + (budget.steps_max - budget.steps + 1) * CHARACTERS_PER_STEP)
        match = _UNTIL_CLOSING.match(text, opening + 2, horizon)
        end = horizon if match is None else match.end()
        budget.charge_steps((end - opening) // CHARACTERS_PER_STEP + text.count("\\", opening, end))
        if match is not None:
            return end - 2
    raise TemplateError(f"{text[opening : opening + 40]!r} is not closed by }}}}; {_ESCAPE_HINT}")


def _tokens(body: str, placeholder: str, budget: Budget) -> Iterator[_Token]:
    position, end = 0, len(body.rstrip())
    while position < end:
        budget.charge_steps(1)
        match = _TOKEN.match(body, position)
        assert match is not None and match.lastgroup is not None, "the last alternative takes any character"
        text = match.group(match.lastgroup)
        if match.lastgroup == "other":
            raise TemplateError(f"{brief(placeholder)}: {quoted(text)} is not understood; {_ESCAPE_HINT}")
        yield _Token(match.lastgroup, text)
        position = match.end()


@define
class _Parts:
    """Evaluates the pieces of a text in order."""

    parts: list[_Part]
    values: Mapping[str, Value]
    tables: Tables
    budget: Budget
    at: int = 0

    def block(self, depth: int) -> str:
        """The text up to the `else` or `end` of the surrounding choice."""
        found: list[str] = []
        while self.at < len(self.parts) and self.parts[self.at].keyword in ("", "if"):
            part = self.parts[self.at]
            self.at += 1
            if part.keyword:
                found.append(self._choice(part, part.tokens[1:], depth + 1))
            elif part.tokens:
                found.append(_Call(part.text, part.tokens, self.values, self.tables, self.budget).text())
            else:
                found.append(part.text)
        return "".join(found)

    def _choice(self, opening: _Part, condition: tuple[_Token, ...], depth: int) -> str:
        if depth > DEPTH_MAX:
            raise TemplateError(f"{brief(opening.text)}: {DEPTH_MAX} choices within each other are allowed")
        is_so = bool(_Call(opening.text, condition, self.values, self.tables, self.budget).value())
        then, other = self.block(depth), ""
        end = self._next(opening)
        if end.keyword == "else" and len(end.tokens) > 1:
            if end.tokens[1].text != "if":
                raise TemplateError(f"{brief(end.text)} is not understood; write {{{{else}}}} or {{{{else if ...}}}}")
            other = self._choice(end, end.tokens[2:], depth + 1)
        elif end.keyword == "else":
            other = self.block(depth)
            if self._next(opening).keyword != "end":
                raise TemplateError(f"{brief(opening.text)} has two {{{{else}}}}")
        return then if is_so else other

    def _next(self, opening: _Part) -> _Part:
        if self.at == len(self.parts):
            raise TemplateError(f"{brief(opening.text)} has no {{{{end}}}}; {_ESCAPE_HINT}")
        self.at += 1
        return self.parts[self.at - 1]


# --- one placeholder -----------------------------------------------------------------------------------------------
@define
class _Call:
    """Evaluates the tokens of a placeholder from left to right."""

    placeholder: str
    tokens: tuple[_Token, ...]
    values: Mapping[str, Value]
    tables: Tables
    budget: Budget
    at: int = 0

    def text(self) -> str:
        value = self.value()
        if isinstance(value, bool):
            return str(value).lower()
        if isinstance(value, str):
            return value
        raise self.wrong(' is a set; take one of it, as {{index .Service.Labels "name"}} does')

    def value(self) -> Value:
        """The value of the whole placeholder."""
        found = self._pipeline(0)
        if self.at < len(self.tokens):
            raise self._unknown(f": {quoted(self.tokens[self.at].text)} is not understood here")
        return found

    def charge(self, value: Value) -> Value:
        """Charge the length of a value that was looked up, and return it. Comparing or copying it takes that long."""
        if isinstance(value, str):
            self.budget.charge_characters(len(value))
        return value

    def wrong(self, why: str) -> TemplateError:
        return TemplateError(f"{brief(self.placeholder)}{why}")

    def _unknown(self, why: str) -> TemplateError:
        return self.wrong(f"{why}; {known(self.values, self.tables)}")

    def _peek(self) -> _Token | None:
        return self.tokens[self.at] if self.at < len(self.tokens) else None

    def _pipeline(self, depth: int) -> Value:
        """Evaluate `call | call`. The first result is the last operand of the second call."""
        found = self._call(depth, ())
        while (token := self._peek()) is not None and token.text == "|" and token.kind == "sign":
            self.at += 1
            found = self._call(depth, (found,))
        return found

    def _call(self, depth: int, last: tuple[Value, ...]) -> Value:
        """Evaluate `function operand...`, or a single operand."""
        token = self._peek()
        if token is None or token.kind != "word":
            if last:
                raise self._unknown(": after | stands a function")
            return self._operand(depth)
        function = _FUNCTIONS.get(token.text) or (_entry(token.text) if token.text in self.tables else None)
        if function is None:
            raise self._unknown(f": {quoted(token.text)} is not a function")
        self.at += 1
        operands: list[Value] = []
        while (token := self._peek()) is not None and not (token.kind == "sign" and token.text in ")|"):
            operands.append(self._operand(depth))
        return function(self, [*operands, *last])

    def _operand(self, depth: int) -> Value:
        token = self._peek()
        if token is None or depth > DEPTH_MAX:
            raise self._unknown(" is not complete")
        self.at += 1
        match token.kind:
            case "field":
                return self.charge(self._field(token.text))
            case "raw":
                return token.text[1:-1]
            case "text":
                return re.sub(r"\\(.)", lambda found: _ESCAPES.get(found[1], found[0]), token.text[1:-1])
            case "sign" if token.text == "(":
                value = self._pipeline(depth + 1)
                closing = self._peek()
                if closing is None or closing.text != ")":
                    raise self.wrong(": a parenthesis is not closed")
                self.at += 1
                return value
            case _:
                raise self._unknown(f": {quoted(token.text)} is not understood here")

    def _field(self, path: str) -> Value:
        value: Value = self.values
        walked = ""
        for name in path[1:].split("."):
            if not isinstance(value, Mapping):
                raise self.wrong(f": {walked} is a text and has no field {quoted(name)}")
            if name not in value and walked in SETS:
                raise self.lacking(name, walked, value)
            if name not in value:
                raise self._unknown(f": {walked}.{brief(name)} is not known")
            value = value[name]
            walked += "." + name
        return value

    def lacking(self, name: str, path: str, where: Mapping[str, Value]) -> TemplateError:
        """The error for a name that is missing in the set at `path`."""
        return self.wrong(f": {SETS.get(path, 'there is no')} {quoted(name)} (there is: {_list_names(where)})")


def _list_names(entries: Mapping[str, Value]) -> str:
    # Cut before sorting: a spec can cause this error once per argument, and have thousands of labels.
    return ", ".join(sorted(map(brief, islice(entries, SHOWN_MAX)))) or "none"


# --- functions -----------------------------------------------------------------------------------------------------
def _index(call: _Call, operands: list[Value]) -> Value:
    if len(operands) != 2 or not isinstance(operands[0], Mapping) or not isinstance(operands[1], str):
        raise call.wrong(': index takes a set and a name: {{index .Service.Labels "name"}}')
    entries, key = operands[0], operands[1]
    if key not in entries:
        raise call.lacking(key, next((token.text for token in call.tokens if token.kind == "field"), ""), entries)
    return call.charge(entries[key])


def _join(call: _Call, operands: list[Value]) -> Value:
    texts = [operand for operand in operands if isinstance(operand, str)]
    if not texts or len(texts) != len(operands):
        raise call.wrong(': join takes a separator and texts: {{join "-" .Service.Name .Task.Slot}}')
    separator, *items = texts
    call.budget.charge_characters(sum(map(len, items)) + len(separator) * max(0, len(items) - 1))
    return separator.join(items)


def _entry(table: str) -> Callable[[_Call, list[Value]], Value]:
    """A function that looks up a name. `env` is empty for one that is not set, as in a shell."""

    def looked_up(call: _Call, operands: list[Value]) -> Value:
        if len(operands) != 1 or not isinstance(operands[0], str):
            raise call.wrong(f': {table} takes a name: {{{{{table} "name"}}}}')
        entries, name = call.tables[table], operands[0]
        if name not in entries and table != ENV:
            raise call.wrong(f": the task gets no {table} {quoted(name)} (there is: {_list_names(entries)})")
        return call.charge(entries.get(name, ""))

    return looked_up


def _comparison(name: str, compare: Callable[[str, str], bool]) -> Callable[[_Call, list[Value]], Value]:
    """A function that compares the first text with the others, and is true if that holds for one of them."""

    def compared(call: _Call, operands: list[Value]) -> Value:
        texts = [operand for operand in operands if isinstance(operand, str)]
        if len(texts) < 2 or len(texts) != len(operands) or (len(texts) > 2 and name != "eq"):
            raise call.wrong(f': {name} compares two texts: {{{{if {name} .Task.Slot "1"}}}}')
        return any(compare(texts[0], text) for text in texts[1:])

    return compared


def _logic(name: str) -> Callable[[_Call, list[Value]], Value]:
    """`and` returns the first value that is empty or false, `or` the first one that is not. If there is none, they
    return the last value."""

    def decided(call: _Call, operands: list[Value]) -> Value:
        if not operands:
            raise call.wrong(f": {name} takes values")
        return next((value for value in operands if bool(value) is (name == "or")), operands[-1])

    return decided


def _not(call: _Call, operands: list[Value]) -> Value:
    if len(operands) != 1:
        raise call.wrong(": not takes one value")
    return not operands[0]


_FUNCTIONS: Mapping[str, Callable[[_Call, list[Value]], Value]] = {
    "index": _index,
    "join": _join,
    "eq": _comparison("eq", operator.eq),
    "ne": _comparison("ne", operator.ne),
    "lt": _comparison("lt", operator.lt),
    "le": _comparison("le", operator.le),
    "gt": _comparison("gt", operator.gt),
    "ge": _comparison("ge", operator.ge),
    "and": _logic("and"),
    "or": _logic("or"),
    "not": _not,
}


def known(values: Mapping[str, Value], tables: Tables = NO_TABLES) -> str:
    """What placeholders may contain, and how to write literal braces."""
    return f"known: {', '.join([*_paths('', values), *_FUNCTIONS, *tables])}; {_ESCAPE_HINT}"


def _paths(prefix: str, values: Mapping[str, Value]) -> Iterator[str]:
    for name, value in values.items():
        path = f"{prefix}.{name}"
        if not isinstance(value, Mapping) or path in SETS:
            yield path
        else:
            yield from _paths(path, value)
