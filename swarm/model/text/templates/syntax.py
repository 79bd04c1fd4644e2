"""Defines the tree that the parser builds from a template."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

from attrs import define, field

from swarm.classes import frozen
from swarm.model.text.templates.errors import Location, PlaceholderError, Problem
from swarm.model.text.templates.values import Value


@frozen
class Constant:
    """A string, number or boolean, or `nil`."""

    value: Value


@frozen
class Dot:
    """`.`, the value that the enclosing `with`, `range` or `template` has selected."""


@frozen
class Variable:
    """A variable. The name includes the `$`."""

    name: str


@frozen
class FunctionName:
    """A function. As an argument, it stands for a call without arguments."""

    name: str


@frozen
class Selection:
    """A chain of fields or map keys, such as `.Task.Slot` or `$task.Slot`."""

    base: Operand
    names: tuple[str, ...]


@frozen
class Pipeline:
    """`$a, $b := command | command`. A command is a function with its arguments, or a single operand."""

    commands: tuple[tuple[Operand, ...], ...]
    variables: tuple[str, ...] = ()
    is_assignment: bool = False
    """True for `=`, which changes existing variables, and False for `:=`, which declares them."""


Operand: TypeAlias = Constant | Dot | Variable | FunctionName | Selection | Pipeline


@frozen
class Action:
    """A placeholder's pipeline. As a node, it prints its value unless it sets a variable."""

    location: Location
    pipeline: Pipeline


@frozen
class Conditional:
    """`if` or `with`, with one branch for the first condition and one for each `else if` or `else with`."""

    branches: tuple[tuple[Action, Body], ...]
    otherwise: Body
    sets_dot: bool


@frozen
class Loop:
    """`range`. `otherwise` runs if there is nothing to iterate over."""

    action: Action
    body: Body
    otherwise: Body


@frozen
class Jump:
    """`break` or `continue`."""

    is_break: bool


@frozen
class Invocation:
    """`template`, or the call that `block` implies."""

    location: Location
    name: bytes = field(repr=False)
    argument: Action | None


Node: TypeAlias = bytes | Action | Conditional | Loop | Jump | Invocation
"""`bytes` is literal text."""
Body: TypeAlias = tuple[Node, ...]


@define
class Dialect:
    """Records, during parsing, how a template relates to the basic language. See the module `basic`."""

    requires_basic: bool = False
    """If True, parsing stops at the first syntax outside the basic language."""
    is_basic: bool = True
    is_misread: bool = False
    """True if older nodes accept the syntax but give it a different meaning than Go."""
    mistake: PlaceholderError | None = None
    """The first syntax that Go rejects but the basic language accepts."""

    def note_full_syntax(self) -> None:
        """Record syntax that older nodes reject."""
        self.is_basic = False
        if self.requires_basic:
            raise Problem("only basic placeholders are supported here")

    def note_mistake(self, location: Location, reason: str) -> None:
        """Record syntax that Go rejects. It becomes an error unless the whole template is basic."""
        self.mistake = self.mistake or PlaceholderError(location, Problem(reason))


@frozen
class Template:
    """A parsed template."""

    body: Body
    definitions: Mapping[bytes, Body] = field(repr=False)
    """The templates that `template` can invoke, by name."""
    assigned_variables: frozenset[str]
    """The names of the variables that `=` changes anywhere in the template."""
    dialect: Dialect
