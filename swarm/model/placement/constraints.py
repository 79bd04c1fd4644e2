"""Compiles placement constraints such as `node.labels.zone == a`, and checks nodes against them.

A node must satisfy all expressions in a list. `compile_constraints(expressions)` returns the same compiled object for
the same tuple. Each check in it is a small closure, so no text is parsed when nodes are compared. Values are literal
(no globs or regular expressions) and case-insensitive. IP addresses are compared numerically.

The meaning of a malformed expression is never guessed. It raises a `ConstraintError`, which explains the problem and
gives an example.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from functools import lru_cache
from typing import TypeAlias

from swarm.classes import frozen
from swarm.model.objects import Node
from swarm.model.text.quote import quote_input

NODE_LABEL_PREFIX = "node.labels."
ENGINE_LABEL_PREFIX = "engine.labels."
CONSTRAINT_EXAMPLE = "for example: node.labels.zone == east"
CACHE_ENTRIES_MAX = 4096
"""The maximum number of compiled constraint lists in the cache.

A cluster needs one entry, of a few hundred bytes, for each distinct list among its services.
"""

# A slash is allowed, for labels such as `example.com/zone`.
_KEY_PATTERN = re.compile(r"[A-Za-z_][A-Za-z0-9_./-]+", re.ASCII)
_VALUE_PATTERN = re.compile(r"[A-Za-z0-9\s:\-_.*()?+\[\]\\^$|/]+", re.ASCII)

NodePredicate: TypeAlias = Callable[[Node], bool]
_Address: TypeAlias = ipaddress.IPv4Address | ipaddress.IPv6Address


class ConstraintError(ValueError):
    """Raised for a malformed constraint. The message explains the problem and gives an example."""


@frozen
class Constraint:
    """A single placement constraint: `key == value`, or `key != value` if `negated`."""

    key: str
    negated: bool
    value: str

    @property
    def text(self) -> str:
        """The expression in canonical form."""
        return f"{self.key} {'!=' if self.negated else '=='} {self.value}"

    @property
    def node_label(self) -> str | None:
        """The name of the node label that the constraint tests, or None if it tests something else."""
        return _strip_prefix(NODE_LABEL_PREFIX, self.key)


class ConstraintMatcher:
    """A compiled list of constraints."""

    __slots__ = ("_checks", "constraints")

    def __init__(self, constraints: tuple[Constraint, ...]) -> None:
        self.constraints = constraints
        self._checks = tuple(_compile_constraint(constraint) for constraint in constraints)

    def matches(self, node: Node) -> bool:
        """Return True if the node satisfies all constraints."""
        for check in self._checks:  # noqa: SIM110  # runs for every node; a generator would be four times slower
            if not check(node):
                return False
        return True

    def find_unsatisfied_constraints(self, node: Node) -> tuple[Constraint, ...]:
        """Return the constraints that the node does not satisfy, in their original order."""
        pairs = zip(self.constraints, self._checks, strict=True)
        return tuple(constraint for constraint, check in pairs if not check(node))


def parse(expression: str) -> Constraint:
    """Parse a constraint expression. Raises `ConstraintError` if it is malformed.

    The text is split at the first `==`, or if there is none, at the first `!=`.
    """
    for operator in ("==", "!="):
        key, separator, value = expression.partition(operator)
        if separator:
            break
    else:
        raise ConstraintError(f"constraint {quote_input(expression)} has neither '==' nor '!='; {CONSTRAINT_EXAMPLE}")
    key, value = key.strip(), value.strip()
    if not _KEY_PATTERN.fullmatch(key):
        raise ConstraintError(
            f"constraint {quote_input(expression)}: the key {quote_input(key)} must start with a letter or '_' "
            f"and continue with letters, digits, '-', '_', '.' or '/'; {CONSTRAINT_EXAMPLE}"
        )
    if not value:
        raise ConstraintError(f"constraint {quote_input(expression)} has no value; {CONSTRAINT_EXAMPLE}")
    if not _VALUE_PATTERN.fullmatch(value):
        raise ConstraintError(
            f"constraint {quote_input(expression)}: the value {quote_input(value)} may contain only letters, digits, spaces and "
            rf": - _ . * ( ) ? + [ ] \ ^ $ | /; {CONSTRAINT_EXAMPLE}"
        )
    return Constraint(key, operator == "!=", value)


def find_key_problem(constraint: Constraint) -> str | None:
    """Return an error message if the constraint's key is unknown, or None if the key is valid. No node can ever match
    an unknown key.
    """
    key = constraint.key
    if key.lower() in _NODE_ATTRIBUTE_GETTERS or key.lower() == "node.ip":
        return None
    if _strip_prefix(NODE_LABEL_PREFIX, key) is not None or _strip_prefix(ENGINE_LABEL_PREFIX, key) is not None:
        return None
    valid_keys = ", ".join(
        [*_NODE_ATTRIBUTE_GETTERS, "node.ip", f"{NODE_LABEL_PREFIX}NAME", f"{ENGINE_LABEL_PREFIX}NAME"]
    )
    return f"constraint {quote_input(constraint.text)}: unknown key {quote_input(key)}; valid keys are {valid_keys}"


def find_label_problem(name: str, value: str) -> str | None:
    """Return an error message if a node label with this name and value could never be matched by a constraint.
    Otherwise, return None.
    """
    try:
        parsed = parse(f"{NODE_LABEL_PREFIX}{name} == {value or 'x'}")
    except ConstraintError:
        parsed = None
    if parsed is not None and parsed.node_label == name and parsed.value == (value.strip() or "x"):
        return None
    return f"the label {quote_input(f'{name}={value}')} cannot be used in a constraint: use letters, digits, '-', '_' and '.'"


@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def compile_constraints(expressions: tuple[str, ...]) -> ConstraintMatcher:
    """Compile a list of constraints. The result is cached. Raises `ConstraintError` if an expression is malformed."""
    return ConstraintMatcher(tuple(parse(expression) for expression in expressions))


def get_label_value(descriptor: str, node: Node) -> str | None:
    """Return the node's value for `node.labels.X` or `engine.labels.X`, or None for any other key.

    A missing label gives an empty string. The prefix is case-insensitive, but the label's name is not.
    """
    if (name := _strip_prefix(NODE_LABEL_PREFIX, descriptor)) is not None:
        return node.spec.labels.get(name, "")
    if (name := _strip_prefix(ENGINE_LABEL_PREFIX, descriptor)) is not None:
        return node.description.engine_labels.get(name, "")
    return None


def _strip_prefix(prefix: str, key: str) -> str | None:
    if len(key) > len(prefix) and key[: len(prefix)].lower() == prefix:
        return key[len(prefix) :]
    return None


# --- compilation ---------------------------------------------------------------------------------------------------
_NODE_ATTRIBUTE_GETTERS: dict[str, Callable[[Node], str]] = {
    "node.id": lambda node: node.id,
    "node.hostname": lambda node: node.description.hostname,
    "node.role": lambda node: node.role.name,
    "node.platform.os": lambda node: node.description.platform.os,
    "node.platform.arch": lambda node: node.description.platform.architecture,
}


def _compile_constraint(constraint: Constraint) -> NodePredicate:
    key = constraint.key
    attribute = _NODE_ATTRIBUTE_GETTERS.get(key.lower())
    if attribute is not None:
        return _compile_attribute_check(attribute, constraint)
    if key.lower() == "node.ip":
        return _compile_address_check(constraint)
    if (name := _strip_prefix(NODE_LABEL_PREFIX, key)) is not None:
        return _compile_node_label_check(name, constraint)
    if (name := _strip_prefix(ENGINE_LABEL_PREFIX, key)) is not None:
        return _compile_engine_label_check(name, constraint)
    return _match_no_node


def _match_no_node(node: Node) -> bool:
    """Return False. A constraint with an unknown key or an invalid address matches no node, whatever its operator."""
    return False


def _compile_attribute_check(attribute: Callable[[Node], str], constraint: Constraint) -> NodePredicate:
    expected, negated = constraint.value.casefold(), constraint.negated
    return lambda node: (attribute(node).casefold() == expected) is not negated


def _compile_node_label_check(name: str, constraint: Constraint) -> NodePredicate:
    expected, negated = constraint.value.casefold(), constraint.negated
    return lambda node: (node.spec.labels.get(name, "").casefold() == expected) is not negated


def _compile_engine_label_check(name: str, constraint: Constraint) -> NodePredicate:
    expected, negated = constraint.value.casefold(), constraint.negated
    return lambda node: (node.description.engine_labels.get(name, "").casefold() == expected) is not negated


def _compile_address_check(constraint: Constraint) -> NodePredicate:
    negated = constraint.negated
    single = _parse_address(constraint.value)
    if single is not None:
        return lambda node: (_parse_address(node.status.address) == single) is not negated
    # The value is not a single address, so it must be a subnet in CIDR notation.
    host, slash, prefix_length = constraint.value.partition("/")
    if not slash or not prefix_length.isdecimal() or _parse_address(host) is None:
        return _match_no_node
    try:
        network = ipaddress.ip_network(constraint.value, strict=False)
    except ValueError:
        return _match_no_node

    def is_in_subnet(node: Node) -> bool:
        address = _parse_address(node.status.address)
        return (address is not None and address in network) is not negated

    return is_in_subnet


@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def _parse_address(text: str) -> _Address | None:
    """Parse an IP address, dropping its zone and unwrapping an IPv4-mapped address. Return None if it is invalid."""
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped
    return address


def satisfies_constraints(node: Node, constraints: tuple[str, ...]) -> bool:
    """Return True if the node satisfies the constraints. Malformed constraints are ignored, because the API rejects them."""
    try:
        return compile_constraints(constraints).matches(node)
    except ConstraintError:
        return True
