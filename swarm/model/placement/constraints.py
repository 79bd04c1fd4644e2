"""Placement constraints such as `node.labels.zone == a`, compiled once and checked against nodes.

All expressions of a list must hold. `matcher(expressions)` returns the same compiled object for the same tuple, in
which each check is a small closure, so no text is parsed when nodes are compared. Values are literal (no glob, no
regular expression), and compare without regard to case. Addresses compare as numbers.

An expression that cannot be read is never guessed: it raises a `ConstraintError`, which says what is wrong and gives an
example.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from functools import lru_cache
from typing import TypeAlias

from attrs import frozen

from swarm.model.objects import Node
from swarm.model.text.quote import quoted

NODE_LABEL_PREFIX = "node.labels."
ENGINE_LABEL_PREFIX = "engine.labels."
EXAMPLE = "for example: node.labels.zone == east"
CACHED_LISTS = 4096
"""Most compiled lists that are kept.

A cluster needs one per distinct list of its services, a few hundred bytes each.
"""

# A slash is allowed, for labels such as `example.com/zone`.
_KEY = re.compile(r"[A-Za-z_][A-Za-z0-9_./-]+", re.ASCII)
_VALUE = re.compile(r"[A-Za-z0-9\s:\-_.*()?+\[\]\\^$|/]+", re.ASCII)

Check: TypeAlias = Callable[[Node], bool]
_Address: TypeAlias = ipaddress.IPv4Address | ipaddress.IPv6Address


class ConstraintError(ValueError):
    """An expression that cannot be read. The text says what is wrong and gives an example."""


@frozen
class Constraint:
    """One expression: `key == value`, or `key != value` if `negated`."""

    key: str
    negated: bool
    value: str

    @property
    def text(self) -> str:
        """The expression in its normal form."""
        return f"{self.key} {'!=' if self.negated else '=='} {self.value}"

    @property
    def node_label(self) -> str | None:
        """The node label that the constraint refers to; None for any other key."""
        return _after(NODE_LABEL_PREFIX, self.key)


class Matcher:
    """A compiled list of constraints."""

    __slots__ = ("_checks", "constraints")

    def __init__(self, constraints: tuple[Constraint, ...]) -> None:
        self.constraints = constraints
        self._checks = tuple(_compile(constraint) for constraint in constraints)

    def matches(self, node: Node) -> bool:
        """Whether the node meets all constraints."""
        for check in self._checks:  # noqa: SIM110  # asked of every node: a generator would take four times as long
            if not check(node):
                return False
        return True

    def failing(self, node: Node) -> tuple[Constraint, ...]:
        """The constraints that the node does not meet, in their original order."""
        pairs = zip(self.constraints, self._checks, strict=True)
        return tuple(constraint for constraint, check in pairs if not check(node))


def parse(expression: str) -> Constraint:
    """The constraint in an expression. Raises `ConstraintError`.

    The text is split at the first `==`, or if there is none, at the first `!=`.
    """
    for operator in ("==", "!="):
        key, found, value = expression.partition(operator)
        if found:
            break
    else:
        raise ConstraintError(f"constraint {quoted(expression)} has neither '==' nor '!='; {EXAMPLE}")
    key, value = key.strip(), value.strip()
    if not _KEY.fullmatch(key):
        raise ConstraintError(
            f"constraint {quoted(expression)}: the key {quoted(key)} must start with a letter or '_' and continue with letters, "
            f"digits, '-', '_', '.' or '/'; {EXAMPLE}"
        )
    if not value:
        raise ConstraintError(f"constraint {quoted(expression)} has no value; {EXAMPLE}")
    if not _VALUE.fullmatch(value):
        raise ConstraintError(
            f"constraint {quoted(expression)}: the value {quoted(value)} may hold letters, digits, blanks and "
            rf": - _ . * ( ) ? + [ ] \ ^ $ | / only; {EXAMPLE}"
        )
    return Constraint(key, operator == "!=", value)


def key_problem(constraint: Constraint) -> str | None:
    """Why no node can ever meet a constraint, whatever its value: nodes have no such key. None for a known key."""
    key = constraint.key
    if key.lower() in _ATTRIBUTES or key.lower() == "node.ip":
        return None
    if _after(NODE_LABEL_PREFIX, key) is not None or _after(ENGINE_LABEL_PREFIX, key) is not None:
        return None
    known = ", ".join([*_ATTRIBUTES, "node.ip", f"{NODE_LABEL_PREFIX}NAME", f"{ENGINE_LABEL_PREFIX}NAME"])
    return f"constraint {quoted(constraint.text)}: {quoted(key)} is not known; known are {known}"


def label_problem(name: str, value: str) -> str | None:
    """Why no constraint can refer to this label of a node; None if one can."""
    try:
        read = parse(f"{NODE_LABEL_PREFIX}{name} == {value or 'x'}")
    except ConstraintError:
        read = None
    if read is not None and read.node_label == name and read.value == (value.strip() or "x"):
        return None
    return f"no constraint can ask for the label {quoted(f'{name}={value}')}: use letters, digits, '-', '_' and '.'"


@lru_cache(maxsize=CACHED_LISTS)
def matcher(expressions: tuple[str, ...]) -> Matcher:
    """The compiled list, the same object for the same expressions. Raises `ConstraintError`."""
    return Matcher(tuple(parse(expression) for expression in expressions))


def label_of(descriptor: str, node: Node) -> str | None:
    """A node's value for `node.labels.X` or `engine.labels.X`, "" if the label is missing. None for any other key.

    The prefix ignores case; the label's name does not.
    """
    if (name := _after(NODE_LABEL_PREFIX, descriptor)) is not None:
        return node.spec.labels.get(name, "")
    if (name := _after(ENGINE_LABEL_PREFIX, descriptor)) is not None:
        return node.description.engine_labels.get(name, "")
    return None


def _after(prefix: str, key: str) -> str | None:
    if len(key) > len(prefix) and key[: len(prefix)].lower() == prefix:
        return key[len(prefix) :]
    return None


# --- compilation ---------------------------------------------------------------------------------------------------
_ATTRIBUTES: dict[str, Callable[[Node], str]] = {
    "node.id": lambda node: node.id,
    "node.hostname": lambda node: node.description.hostname,
    "node.role": lambda node: node.role.name,
    "node.platform.os": lambda node: node.description.platform.os,
    "node.platform.arch": lambda node: node.description.platform.architecture,
}


def _compile(constraint: Constraint) -> Check:
    key = constraint.key
    attribute = _ATTRIBUTES.get(key.lower())
    if attribute is not None:
        return _text_check(attribute, constraint)
    if key.lower() == "node.ip":
        return _address_check(constraint)
    if (name := _after(NODE_LABEL_PREFIX, key)) is not None:
        return _node_label_check(name, constraint)
    if (name := _after(ENGINE_LABEL_PREFIX, key)) is not None:
        return _engine_label_check(name, constraint)
    return _never


def _never(node: Node) -> bool:
    """For unknown keys and invalid addresses: no node matches, whatever the operator."""
    return False


def _text_check(attribute: Callable[[Node], str], constraint: Constraint) -> Check:
    wanted, negated = constraint.value.casefold(), constraint.negated
    return lambda node: (attribute(node).casefold() == wanted) is not negated


def _node_label_check(name: str, constraint: Constraint) -> Check:
    wanted, negated = constraint.value.casefold(), constraint.negated
    return lambda node: (node.spec.labels.get(name, "").casefold() == wanted) is not negated


def _engine_label_check(name: str, constraint: Constraint) -> Check:
    wanted, negated = constraint.value.casefold(), constraint.negated
    return lambda node: (node.description.engine_labels.get(name, "").casefold() == wanted) is not negated


def _address_check(constraint: Constraint) -> Check:
    negated = constraint.negated
    single = _address(constraint.value)
    if single is not None:
        return lambda node: (_address(node.status.address) == single) is not negated
    host, slash, prefix_length = constraint.value.partition("/")
    if not slash or not prefix_length.isdecimal() or _address(host) is None:
        return _never
    try:
        network = ipaddress.ip_network(constraint.value, strict=False)
    except ValueError:
        return _never

    def inside(node: Node) -> bool:
        address = _address(node.status.address)
        return (address is not None and address in network) is not negated

    return inside


@lru_cache(maxsize=CACHED_LISTS)
def _address(text: str) -> _Address | None:
    """The address as a number, without its zone, and with IPv4 inside IPv6 unwrapped. None for any other text."""
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped
    return address
