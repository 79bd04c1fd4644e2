"""The verdicts that a field can have, and the walk that applies a table of them to a spec.

A field at its default value requires nothing. A class or field that the table lacks requires `PRIVILEGED`, so a new field
is refused to deployers until it gets a verdict.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import StrEnum
from functools import cached_property
from typing import Any, TypeAlias

import attrs
from attrs import frozen

from swarm.model.access.privileges import Privilege, Requirement
from swarm.model.codec.plain_class import default_of
from swarm.model.specs import Port, ServiceSpec
from swarm.model.text.quote import brief, quoted


@frozen
class Surroundings:
    """The facts about the cluster on which some verdicts depend. The defaults describe an empty cluster."""

    service: ServiceSpec | None = None
    """The service that the field is part of."""
    is_attachable: Callable[[str], bool] = lambda network: False
    is_port_taken: Callable[[Port], bool] = lambda port: False
    """Whether the cluster, or a service of another stack, uses the published port."""
    is_pool_subnet: Callable[[str], bool] = lambda subnet: False
    """Whether the cluster could have assigned this subnet itself."""

    @cached_property
    def labels_digest(self) -> bytes:
        """A digest of the service's labels, so that each of its mounts can refer to them at constant cost."""
        labels = {} if self.service is None else self.service.labels
        return hashlib.sha256(json.dumps(sorted(labels.items())).encode()).digest()


class VerdictKind(StrEnum):
    """The kind of restriction that applies when a deployer sets a field."""

    FREE = "free"
    NESTED = "nested"
    """The field holds objects whose own fields have verdicts."""
    OWN_NAMES = "own names only"
    LISTED_VALUES = "these values only"
    PRIVILEGE = "needs host privileges"


Check: TypeAlias = Callable[[Any, Any, Surroundings], Iterable[Requirement]]
"""Takes the object and the value of its field, and returns what the value requires."""


@frozen
class Verdict:
    """The rule for one field."""

    kind: VerdictKind
    check: Check = lambda owner, value, surroundings: ()


FREE = Verdict(VerdictKind.FREE)
NESTED = Verdict(VerdictKind.NESTED)


def allow_fields(names: str) -> dict[str, Verdict]:
    """Return the verdict `FREE` for each of the space-separated field names."""
    return dict.fromkeys(names.split(), FREE)


def classify_values(option: str, classify: Callable[[Any], Privilege | None]) -> Verdict:
    """Return a verdict that asks `classify` about the value, about each item of a tuple, or each key of a mapping."""

    def check(owner: Any, value: Any, surroundings: Surroundings) -> Iterator[Requirement]:
        for item in value if isinstance(value, tuple | dict) else (value,):
            if (privilege := classify(item)) is not None:
                text = option if item is True else f"{option} {brief(str(item))}"
                detail = (item, value[item]) if isinstance(value, dict) else item
                yield Requirement(option, text, privilege, detail=detail)

    return Verdict(VerdictKind.LISTED_VALUES, check)


def allow_values(option: str, is_allowed: Callable[[Any], bool], otherwise: Privilege) -> Verdict:
    """Return a verdict under which the values that `is_allowed` rejects need a privilege."""
    return classify_values(option, lambda item: None if is_allowed(item) else otherwise)


def require_privilege(option: str, privilege: Privilege) -> Verdict:
    """Return a verdict under which every value but the default needs a privilege."""
    return Verdict(VerdictKind.PRIVILEGE, classify_values(option, lambda item: privilege).check)


def require_own_names(option: str, noun: str) -> Verdict:
    """Return a verdict for a name, a tuple of names, or a mapping whose values are names."""

    def check(owner: Any, value: Any, surroundings: Surroundings) -> Iterator[Requirement]:
        names = value.values() if isinstance(value, dict) else value if isinstance(value, tuple) else (value,)
        return (require_ownership(option, noun, name) for name in names)

    return Verdict(VerdictKind.OWN_NAMES, check)


def require_ownership(option: str, noun: str, name: str) -> Requirement:
    """Return the requirement that an object whose name ignores case belongs to the user."""
    return Requirement(option, f"{noun} {quoted(name.casefold())}", name=name.casefold())


class AllowList:
    """A table of verdicts by class and field name."""

    def __init__(self, verdicts: Mapping[type, Mapping[str, Verdict]]) -> None:
        self.verdicts = verdicts
        self._checked_fields: dict[type, list[tuple[str, object, Verdict]]] = {}
        """For each class, the name, default and verdict of the fields that are not free."""

    def find_requirements(self, value: object, surroundings: Surroundings) -> Iterator[Requirement]:
        """Return everything that an object and the objects in it require."""
        for name, default, verdict in self._get_checked_fields(type(value)):
            found = getattr(value, name)
            if found is default or found == default:
                continue
            if verdict is NESTED:
                for item in found if isinstance(found, tuple) else (found,):
                    yield from self.find_requirements(item, surroundings)
            else:
                yield from verdict.check(value, found, surroundings)

    def _get_checked_fields(self, cls: type) -> list[tuple[str, object, Verdict]]:
        if cls not in self._checked_fields:
            verdicts, checked = self.verdicts.get(cls, {}), []
            for field in attrs.fields(cls):
                verdict = verdicts.get(field.name) or _refuse_field(f"{cls.__name__}.{field.name}")
                default = default_of(field)
                if verdict is not FREE:
                    checked.append((field.name, attrs.NOTHING if default is None else default(), verdict))
            self._checked_fields[cls] = checked
        return self._checked_fields[cls]


def _refuse_field(name: str) -> Verdict:
    requirement = Requirement(name, name, Privilege.PRIVILEGED)
    return Verdict(VerdictKind.PRIVILEGE, lambda owner, value, surroundings: (requirement,))
