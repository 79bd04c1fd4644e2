"""Parses a template into the tree of `syntax`, by recursive descent.

As in Go, an unknown function, an undeclared variable and a `break` outside a loop are errors even in a branch that
never runs. Fields and the types of arguments are only known during evaluation.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator

from attrs import define, field

from swarm.model.text.quote import quote_input
from swarm.model.text.templates.budget import ExpansionBudget
from swarm.model.text.templates.errors import ESCAPE_HINT, Location, PlaceholderError, Problem
from swarm.model.text.templates.functions import BASIC_FUNCTION_NAMES, FUNCTIONS
from swarm.model.text.templates.lexer import Placeholder, Token, split_template
from swarm.model.text.templates.literals import parse_character, parse_number, parse_string
from swarm.model.text.templates.syntax import (
    Action,
    Body,
    Conditional,
    Constant,
    Dialect,
    Dot,
    FunctionName,
    Invocation,
    Jump,
    Loop,
    Node,
    Operand,
    Pipeline,
    Selection,
    Template,
    Variable,
)
from swarm.model.text.templates.values import decode_text, encode_text

NESTING_DEPTH_MAX = 32
"""The maximum nesting depth of blocks, and of parentheses. It keeps the recursion within Python's limit."""
_BASIC_NESTING_DEPTH_MAX = 16
"""The nesting limit on older nodes, which also count each `else if` as one level."""

_MAIN_TEMPLATE_NAME = b"expansion"
"""SwarmKit's name for the whole template, by which it can invoke or define itself."""
_FULL_KEYWORDS = ("with", "range", "break", "continue", "define", "template", "block")
_NAMED_CONSTANTS = {"true": True, "false": False, "nil": None}
_BASIC_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", '"': '"', "\\": "\\"}
_BASIC_ESCAPE_PATTERN = re.compile(r"\\(.)")
_END_OF_PLACEHOLDER = Token("end", "", follows_space=False)


def parse_template(
    text: str, table_names: Collection[str], budget: ExpansionBudget, *, requires_basic: bool = False
) -> Template:
    """Parse a template that may call the built-in functions and the lookup functions in `table_names`.

    Raises `TemplateError`. With `requires_basic`, any syntax outside the basic language is an error.
    """
    dialect = Dialect(requires_basic)
    parser = _Parser(split_template(text, dialect, budget), table_names, dialect, Location(text, 0, len(text)))
    try:
        template = parser.parse()
    except Problem as problem:
        raise PlaceholderError(parser.location, problem) from None
    if dialect.mistake is not None and not dialect.is_basic:
        raise dialect.mistake
    return template


@define
class _Scope:
    """The variables and loops that enclose the current position. Each defined template has its own."""

    declared: list[str] = field(factory=list)
    counts: Counter[str] = field(factory=lambda: Counter(["$"]))
    loop_depth: int = 0

    def declare(self, name: str) -> None:
        self.declared.append(name)
        self.counts[name] += 1

    def forget_since(self, mark: int) -> None:
        while len(self.declared) > mark:
            self.counts[self.declared.pop()] -= 1


@define
class _Parser:
    segments: Iterator[str | Placeholder]
    table_names: Collection[str]
    dialect: Dialect
    location: Location
    """The placeholder that is being parsed, to which any `Problem` refers."""
    tokens: tuple[Token, ...] = ()
    position: int = 0
    scope: _Scope = field(factory=_Scope)
    definitions: dict[bytes, Body] = field(factory=dict, repr=False)
    nonblank_definitions: set[bytes] = field(factory=set, repr=False)
    """The names whose definition has more than whitespace. Scanning the body at each redefinition would be quadratic."""
    assigned_variables: set[str] = field(factory=set)
    basic_depth: int = 0

    def parse(self) -> Template:
        body, terminator = self._parse_body(0)
        if terminator:
            raise Problem(f"{{{{{terminator}}}}} has no matching `if`, `with` or `range`; {ESCAPE_HINT}")
        self._add_definition(_MAIN_TEMPLATE_NAME, body)
        main = self.definitions[_MAIN_TEMPLATE_NAME]
        return Template(main, self.definitions, frozenset(self.assigned_variables), self.dialect)

    def _peek(self, offset: int = 0) -> Token:
        index = self.position + offset
        return self.tokens[index] if index < len(self.tokens) else _END_OF_PLACEHOLDER

    def _accept(self, text: str) -> bool:
        """Consume the next token if it is `text`."""
        is_match = self._peek().text == text
        self.position += is_match
        return is_match

    def _require_placeholder_end(self) -> None:
        if self._peek() is not _END_OF_PLACEHOLDER:
            raise _make_unexpected_problem(self._peek())

    def _parse_body(self, depth: int) -> tuple[Body, str]:
        """Parse up to and including the keyword `else` or `end`. Return the nodes and that keyword, which is empty at
        the end of the template.
        """
        if depth > NESTING_DEPTH_MAX:
            raise Problem(f"at most {NESTING_DEPTH_MAX} nested conditionals, loops and blocks are supported")
        nodes: list[Node] = []
        for segment in self.segments:
            if isinstance(segment, str):
                nodes.append(encode_text(segment))
                continue
            self.location, self.tokens, self.position = segment.location, segment.tokens, 1
            keyword = segment.tokens[0].text
            if keyword in _FULL_KEYWORDS:
                self.dialect.note_full_syntax()
            if keyword in ("else", "end"):
                if keyword == "end" and len(self.tokens) > 1:
                    self.dialect.note_mistake(self.location, "`end` takes no arguments")
                return tuple(nodes), keyword
            if keyword == "define" and depth == 0:
                name = self._parse_template_name()
                self._require_placeholder_end()
                self._parse_definition(name, depth)
            else:
                nodes.append(self._parse_node(keyword, depth))
        return tuple(nodes), ""

    def _parse_node(self, keyword: str, depth: int) -> Node:
        match keyword:
            case "if" | "with":
                return self._parse_conditional(keyword, depth)
            case "range":
                return self._parse_loop(depth)
            case "break" | "continue":
                self._require_placeholder_end()
                if not self.scope.loop_depth:
                    raise Problem(f"`{keyword}` is only allowed inside `range`")
                return Jump(is_break=keyword == "break")
            case "template" | "block":
                location, name = self.location, self._parse_template_name()
                has_argument = keyword == "block" or self._peek() is not _END_OF_PLACEHOLDER
                argument = self._parse_action() if has_argument else None
                if keyword == "block":
                    self._parse_definition(name, depth)
                return Invocation(location, name, argument)
            case "define":
                raise Problem("`define` is only allowed at the top level")
            case _:
                self.position = 0
                return self._parse_action()

    def _parse_conditional(self, keyword: str, depth: int) -> Conditional:
        opening, mark, basic_depth = self.location, len(self.scope.declared), self.basic_depth
        branches: list[tuple[Action, Body]] = []
        while True:
            self.basic_depth += 1
            if self.basic_depth > _BASIC_NESTING_DEPTH_MAX:
                self.dialect.note_full_syntax()
            condition = self._parse_action()
            body, terminator = self._parse_body(depth + 1)
            branches.append((condition, body))
            if terminator != "else" or not self._accept(keyword):
                break
        otherwise = self._parse_else(opening, terminator, depth)
        self.scope.forget_since(mark)
        self.basic_depth = basic_depth
        return Conditional(tuple(branches), otherwise, sets_dot=keyword == "with")

    def _parse_loop(self, depth: int) -> Loop:
        mark = len(self.scope.declared)
        action = self._parse_action(variables_max=2)
        self.scope.loop_depth += 1
        body, terminator = self._parse_body(depth + 1)
        self.scope.loop_depth -= 1
        otherwise = self._parse_else(action.location, terminator, depth)
        self.scope.forget_since(mark)
        return Loop(action, body, otherwise)

    def _parse_else(self, opening: Location, terminator: str, depth: int) -> Body:
        """Parse what follows the last body of the block at `opening`. `terminator` has ended that body."""
        otherwise: Body = ()
        if terminator == "else":
            if self._peek() is not _END_OF_PLACEHOLDER:
                raise Problem("write {{else}}, or {{else if ...}} after `if`, or {{else with ...}} after `with`")
            otherwise, terminator = self._parse_body(depth + 1)
        if terminator == "else":
            raise PlaceholderError(opening, Problem("the block has two {{else}} branches"))
        if not terminator:
            raise PlaceholderError(opening, Problem(f"the block has no {{{{end}}}}; {ESCAPE_HINT}"))
        return otherwise

    def _parse_template_name(self) -> bytes:
        token = self._peek()
        if token.kind != "string":
            raise Problem("expected the name of a template, in quotes")
        self.position += 1
        return parse_string(token.text)

    def _parse_definition(self, name: bytes, depth: int) -> None:
        opening, outer_scope, self.scope = self.location, self.scope, _Scope()
        body, terminator = self._parse_body(depth + 1)
        if terminator == "else":
            raise Problem("`define` and `block` have no {{else}} branch")
        self._parse_else(opening, terminator, depth)
        self.location, self.scope = opening, outer_scope
        self._add_definition(name, body)

    def _add_definition(self, name: bytes, body: Body) -> None:
        """Add a named template. As in Go, a definition that consists of whitespace gives way to another one."""
        if name not in self.nonblank_definitions:
            self.definitions[name] = body
            if not _is_blank(body):
                self.nonblank_definitions.add(name)
        elif not _is_blank(body):
            raise Problem("a template with this name is already defined")

    def _parse_action(self, variables_max: int = 1) -> Action:
        pipeline = self._parse_pipeline(0, variables_max)
        self._require_placeholder_end()
        return Action(self.location, pipeline)

    def _parse_pipeline(self, depth: int, variables_max: int = 1) -> Pipeline:
        if depth > NESTING_DEPTH_MAX:
            raise Problem(f"at most {NESTING_DEPTH_MAX} nested parentheses are supported")
        if depth > _BASIC_NESTING_DEPTH_MAX:
            self.dialect.note_full_syntax()
        variables, is_assignment = self._parse_declaration(variables_max)
        commands = [self._parse_command(depth)]
        while self._accept("|"):
            if self._peek().text in ("", ")"):  # Go ignores a trailing pipe
                self.dialect.note_full_syntax()
                break
            commands.append(self._parse_command(depth))
            if isinstance(commands[-1][0], Constant | Dot):
                raise Problem("the pipe `|` must be followed by a function")
        return Pipeline(tuple(commands), variables, is_assignment)

    def _parse_declaration(self, variables_max: int) -> tuple[tuple[str, ...], bool]:
        """Parse `$a :=`, `$a =` or `$a, $b :=`, if present. Return the variables, and whether they are assigned to."""
        names: list[str] = []
        operator = ""
        while operator in ("", ",") and self._peek().kind == "variable" and self._peek(1).kind == "declaration":
            names.append(self._peek().text)
            self.scope.declare(names[-1])
            operator = self._peek(1).text
            self.position += 2
            if operator == "," and (len(names) == variables_max or self._peek().kind != "variable"):
                raise Problem("only `range` can set two variables, as in {{range $key, $value := .Service.Labels}}")
        if operator == "=":
            self.assigned_variables.update(names)
        return tuple(names), operator == "="

    def _parse_command(self, depth: int) -> tuple[Operand, ...]:
        operands = [self._parse_operand(depth)]
        while (token := self._peek()).text not in ("", ")", "|"):
            if not token.follows_space:
                self.dialect.note_mistake(self.location, "arguments must be separated by spaces")
            operands.append(self._parse_operand(depth))
            if isinstance(operands[-1], FunctionName):
                self.dialect.note_full_syntax()
        return tuple(operands)

    def _parse_operand(self, depth: int) -> Operand:
        operand = self._parse_term(depth)
        token = self._peek()
        if token.kind == "field" and not token.follows_space and isinstance(operand, Variable | Pipeline):
            self.dialect.note_full_syntax()
            self.position += 1
            return Selection(operand, tuple(token.text[1:].split(".")))
        return operand

    def _parse_term(self, depth: int) -> Operand:
        token = self._peek()
        self.position += 1
        match token.kind:
            case "field":
                return Selection(Dot(), tuple(token.text[1:].split(".")))
            case "dot":
                return Dot()
            case "string":
                return Constant(self._parse_string(token.text))
            case "character":
                return Constant(parse_character(token.text))
            case "number":
                return Constant(parse_number(token.text))
            case "word":
                return self._parse_word(token.text)
            case "variable":
                if not self.scope.counts[token.text]:
                    raise Problem("a variable is not declared", f"variable {quote_input(token.text)} is not declared")
                return Variable(token.text)
            case "sign" if token.text == "(":
                pipeline = self._parse_pipeline(depth + 1)
                if not self._accept(")"):
                    raise Problem("a parenthesis is not closed")
                return pipeline
            case _:
                raise _make_unexpected_problem(token)

    def _parse_word(self, word: str) -> Operand:
        if word not in BASIC_FUNCTION_NAMES and word not in self.table_names:
            self.dialect.note_full_syntax()
        if word in _NAMED_CONSTANTS:
            return Constant(_NAMED_CONSTANTS[word])
        if word not in FUNCTIONS and word not in self.table_names:
            known = f"known: {', '.join([*FUNCTIONS, *self.table_names])}; {ESCAPE_HINT}"
            raise Problem(f"unknown function; {known}", f"{quote_input(word)} is not a function; {known}")
        return FunctionName(word)

    def _parse_string(self, literal: str) -> bytes:
        # Older nodes know five escape sequences, and leave every other backslash in place.
        content = literal[1:-1]
        if literal[0] == '"':
            content = _BASIC_ESCAPE_PATTERN.sub(lambda match: _BASIC_ESCAPES.get(match[1], match[0]), content)
        basic_value = encode_text(content)
        try:
            value = parse_string(literal)
        except Problem as problem:
            self.dialect.note_mistake(self.location, problem.reason)
            return basic_value
        self.dialect.is_misread |= value != basic_value
        return value


def _is_blank(body: Body) -> bool:
    return all(isinstance(node, bytes) and not decode_text(node).strip() for node in body)


def _make_unexpected_problem(token: Token) -> Problem:
    if token is _END_OF_PLACEHOLDER:
        return Problem("the placeholder is not complete")
    return Problem(f"unexpected token; {ESCAPE_HINT}", f"unexpected {quote_input(token.text)}; {ESCAPE_HINT}")
