"""Defines the access rules that a field can have, and applies a table of such rules to a spec.

A field at its default value requires nothing. A class or field that is missing from the table requires `PRIVILEGED`, so
deployers cannot set a new field until it has a rule.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import StrEnum
from functools import cached_property
from typing import Any, TypeAlias

import attrs

from swarm.classes import frozen, get_default_factory
from swarm.model.access.privileges import Privilege, Requirement
from swarm.model.specs import Port, ServiceSpec
from swarm.model.text.quote import quote_input, truncate_input


@frozen
class AccessContext:
    """The cluster state that some field rules depend on. The defaults describe an empty cluster."""

    service: ServiceSpec | None = None
    """The service that the field is part of."""
    is_attachable: Callable[[str], bool] = lambda network: False
    is_port_taken: Callable[[Port], bool] = lambda port: False
    """A function that returns True if a published port is already used by the cluster or by a service of another stack."""
    is_pool_subnet: Callable[[str], bool] = lambda subnet: False
    """A function that returns True if the cluster could have allocated the given subnet automatically."""

    @cached_property
    def labels_digest(self) -> bytes:
        """A digest of the service's labels. Each mount's requirement includes the digest instead of the labels, which
        keeps the cost per mount constant.
        """
        labels = {} if self.service is None else self.service.labels
        return hashlib.sha256(json.dumps(sorted(labels.items())).encode()).digest()


class FieldRuleKind(StrEnum):
    """The kind of restriction that applies when a deployer sets a field."""

    FREE = "free"
    NESTED = "nested"
    """The field holds objects whose own fields have rules."""
    OWN_NAMES = "own names only"
    LISTED_VALUES = "these values only"
    PRIVILEGE = "needs host privileges"


FieldCheck: TypeAlias = Callable[[Any, Any, AccessContext], Iterable[Requirement]]
"""A function that takes an object and the value of one of its fields, and returns the value's requirements."""


@frozen
class FieldRule:
    """The access rule for one field of a spec."""

    kind: FieldRuleKind
    check: FieldCheck = lambda owner, value, surroundings: ()


UNRESTRICTED_RULE = FieldRule(FieldRuleKind.FREE)
NESTED_FIELDS_RULE = FieldRule(FieldRuleKind.NESTED)


def allow_fields(names: str) -> dict[str, FieldRule]:
    """Return the rule `UNRESTRICTED_RULE` for each of the space-separated field names."""
    return dict.fromkeys(names.split(), UNRESTRICTED_RULE)


def make_classifying_rule(option: str, classify: Callable[[Any], Privilege | None]) -> FieldRule:
    """Return a field rule that calls `classify` to find the privilege that the field's value needs. For a tuple, each
    item is classified, and for a mapping, each key.
    """

    def check(owner: Any, value: Any, context: AccessContext) -> Iterator[Requirement]:
        for item in value if isinstance(value, tuple | dict) else (value,):
            if (privilege := classify(item)) is not None:
                text = option if item is True else f"{option} {truncate_input(str(item))}"
                detail = (item, value[item]) if isinstance(value, dict) else item
                yield Requirement(option, text, privilege, detail=detail)

    return FieldRule(FieldRuleKind.LISTED_VALUES, check)


def allow_values(option: str, is_allowed: Callable[[Any], bool], privilege: Privilege) -> FieldRule:
    """Return a field rule that requires `privilege` for any value for which `is_allowed` returns False."""
    return make_classifying_rule(option, lambda item: None if is_allowed(item) else privilege)


def require_privilege(option: str, privilege: Privilege) -> FieldRule:
    """Return a rule under which every value except the default needs a privilege."""
    return FieldRule(FieldRuleKind.PRIVILEGE, make_classifying_rule(option, lambda item: privilege).check)


def require_own_names(option: str, object_kind: str) -> FieldRule:
    """Return a field rule that requires the user to own each object that the field names. The field may hold one name,
    a tuple of names, or a mapping whose values are names.
    """

    def check(owner: Any, value: Any, context: AccessContext) -> Iterator[Requirement]:
        names = value.values() if isinstance(value, dict) else value if isinstance(value, tuple) else (value,)
        return (require_ownership(option, object_kind, name) for name in names)

    return FieldRule(FieldRuleKind.OWN_NAMES, check)


def require_ownership(option: str, object_kind: str, name: str) -> Requirement:
    """Return the requirement that the user owns the named object. The name is case-insensitive."""
    return Requirement(option, f"{object_kind} {quote_input(name.casefold())}", name=name.casefold())


class AllowList:
    """A table of access rules, indexed by class and field name. `read_rules` provides the rules of other classes."""

    def __init__(
        self,
        rules: Mapping[type, Mapping[str, FieldRule]],
        read_rules: Callable[[type], Mapping[str, FieldRule]] = lambda cls: {},
    ) -> None:
        self.verdicts = rules
        self._read_rules = read_rules
        self._checked_fields: dict[type, list[tuple[str, object, FieldRule]]] = {}
        """The name, default and rule of each restricted field, cached by class."""

    def get_rules(self, cls: type) -> Mapping[str, FieldRule]:
        """Return the rules of a class by field name."""
        return self.verdicts[cls] if cls in self.verdicts else self._read_rules(cls)

    def find_requirements(self, value: object, context: AccessContext) -> Iterator[Requirement]:
        """Yield the requirements of `value` and of all objects nested in it. Each requirement is either a privilege or
        the ownership of a named object.
        """
        for name, default, rule in self._get_checked_fields(type(value)):
            field_value = getattr(value, name)
            if field_value is default or field_value == default:
                continue
            if rule is NESTED_FIELDS_RULE:
                for item in field_value if isinstance(field_value, tuple) else (field_value,):
                    yield from self.find_requirements(item, context)
            else:
                yield from rule.check(value, field_value, context)

    def _get_checked_fields(self, cls: type) -> list[tuple[str, object, FieldRule]]:
        if cls not in self._checked_fields:
            verdicts, checked = self.get_rules(cls), []
            for field in attrs.fields(cls):
                rule = verdicts.get(field.name) or _make_deny_rule(f"{cls.__name__}.{field.name}")
                default = get_default_factory(field)
                if rule is not UNRESTRICTED_RULE:
                    checked.append((field.name, attrs.NOTHING if default is None else default(), rule))
            self._checked_fields[cls] = checked
        return self._checked_fields[cls]


def _make_deny_rule(name: str) -> FieldRule:
    requirement = Requirement(name, name, Privilege.PRIVILEGED)
    return FieldRule(FieldRuleKind.PRIVILEGE, lambda owner, value, surroundings: (requirement,))
