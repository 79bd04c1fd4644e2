"""Records all access declarations in golden files, so that a reviewer sees every change of policy in one place."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from typing import Any, get_args, get_origin, get_type_hints

import attrs
import pytest

import swarm.wire.messages.all  # noqa: F401  # declares every message
from swarm.actors.control.user_permissions import (
    CHECKS,
    REQUEST_ALLOW_LIST,
    RESTRICTION_RULES,
    authorize_message,
)
from swarm.actors.control.user_replies import _compile_filters, find_attrs_classes
from swarm.actors.control.user_reply_fields import FIELD_FILTERS
from swarm.classes import frozen
from swarm.model.access.field_rules import NESTED_FIELDS_RULE, AccessContext
from swarm.model.access.table import SPEC_FIELD_RULES
from swarm.model.codec.plain_class import get_stored_fields, unwrap_newtype
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.restrictions import Restriction, Unrestricted
from swarm.model.users import User, UserRole
from swarm.model.visibility import Masked, Shown, Visibility, read_marks
from swarm.wire.audit_rules import AuditScope, describe_request, get_audit_scope
from swarm.wire.permissions import Check, allow, get_rule
from swarm.wire.registry import WireMessage, list_declarations
from tests.conftest import Golden
from tests.plan.requests.world import World

MESSAGES = [one for one in list_declarations() if one.cls.__module__.startswith("swarm.")]


def get_visibility_names(cls: type) -> dict[str, str]:
    return {name: mark.name.lower() for name, mark in read_marks(cls, Visibility).items()}


def describe_permission(cls: type) -> str:
    rule = get_rule(cls)
    check = rule.check and CHECKS[rule.check].__name__.removeprefix("_check_")
    return ", ".join(filter(None, [rule.access.name.lower(), check, "credential" * rule.gives_credential]))


def list_samples(hint: Any, name: str) -> list[Any]:
    """Return values of a type. Text is the field's name, so the output shows which fields a rule reads."""
    hint = unwrap_newtype(hint)
    if get_origin(hint) is tuple:
        return [(item,) for item in list_samples(get_args(hint)[0], name)]
    if get_origin(hint) is dict:
        return [{"com.docker.stack.namespace": name}]
    if get_args(hint):
        return [sample for member in get_args(hint) for sample in list_samples(member, name)]
    if attrs.has(hint):
        return [*iter_variants(hint)]
    if issubclass(hint, Enum):
        return [*hint]
    return {str: [name, "a b"], bool: [True, False], int: [7], float: [7.0], bytes: [b"x"], type(None): [None]}[hint]


def iter_variants(cls: type) -> Iterator[Any]:
    """Yield an instance with only its required fields, and then instances that differ from it in one field."""
    hints = get_type_hints(cls)
    samples = {field.name: list_samples(hints[field.name], field.name) for field in attrs.fields(cls)}
    plain = cls(**{field.name: samples[field.name][0] for field in attrs.fields(cls) if field.default is attrs.NOTHING})
    yield plain
    for name, values in samples.items():
        yield from (attrs.evolve(plain, **{name: value}) for value in values)


def find_classes(roots: Iterable[Any], is_followed: Callable[[type, str], bool]) -> list[type]:
    """Return the classes that the given types contain, sorted by name."""
    found = [*dict.fromkeys(cls for root in roots for cls in find_attrs_classes(root))]
    for cls in found:
        for name, hint in get_type_hints(cls).items():
            if is_followed(cls, name):
                found += [inner for inner in dict.fromkeys(find_attrs_classes(hint)) if inner not in found]
    return sorted(found, key=lambda cls: cls.__name__)


def describe_audit(declared: WireMessage) -> Iterator[str]:
    if get_audit_scope(declared.tag) is not AuditScope.ALL:
        yield "denials only"
        return
    for message in iter_variants(declared.cls):
        one = describe_request(declared.tag, message)
        when = f"{one.timing.name.lower()}, {one.retention}" + ", repetitive" * one.is_repetitive
        yield " ".join([one.action, *one.objects, f"({when})", one.detail]).rstrip()


def test_permissions_and_audit_rules_match_the_golden_file(golden: Golden) -> None:
    lines = []
    for declared in MESSAGES:
        if get_audit_scope(declared.tag) is AuditScope.INTERNAL:
            assert describe_permission(declared.cls) == "admin"
        else:
            lines.append(f"{declared.tag}: {describe_permission(declared.cls)}")
            lines += [f"    {line}" for line in dict.fromkeys(describe_audit(declared))]
    golden("access_messages.txt", "\n".join(lines) + "\n")


def test_request_fields_match_the_golden_file(golden: Golden) -> None:
    requests = [one.cls for one in MESSAGES if get_rule(one.cls).access is UserRole.DEPLOYER]
    lines = []
    # A declaration is authorized as the requests that its steps stand for.
    for cls in find_classes(requests, lambda cls, name: name != "declaration"):
        rules, variants = REQUEST_ALLOW_LIST.get_rules(cls), [*iter_variants(cls)]
        for name in attrs.fields_dict(cls):
            assert name in rules, f"declare what a deployer may put in {cls.__name__}.{name}"
            rule = rules[name]
            needs = {
                f"{need.option}: {need.privilege or need.text.partition(chr(39))[0].strip()}"
                for one in variants
                if getattr(one, name)
                for need in rule.check(one, getattr(one, name), AccessContext())
            }
            kind = "each field" if rule is NESTED_FIELDS_RULE else rule.kind
            lines.append("; ".join([f"{cls.__name__}.{name}: {kind}", *sorted(needs)]))
    golden("access_request_fields.txt", "\n".join(lines) + "\n")


def test_reply_fields_match_the_golden_file(golden: Golden) -> None:
    replies = [one.reply for one in MESSAGES if get_rule(one.cls).access < UserRole.ADMIN]
    lines = []
    for cls in find_classes(replies, lambda cls, name: get_visibility_names(cls).get(name) != "withheld"):
        marks = get_visibility_names(cls)
        _compile_filters(cls)
        for name in attrs.fields_dict(cls):
            assert name in marks, f"declare what users may see of {cls.__name__}.{name}"
            lines.append(f"{cls.__name__}.{name}: {marks[name]}")
    golden("access_reply_fields.txt", "\n".join(lines) + "\n")


def test_every_mark_and_check_is_implemented() -> None:
    assert CHECKS.keys() == {*Check}
    assert RESTRICTION_RULES.keys() == {*Restriction}
    assert FIELD_FILTERS.keys() == {*Visibility} - {Visibility.SHOWN, Visibility.WITHHELD}


def test_restrictions_are_declared_only_where_they_are_enforced() -> None:
    ignored = [*SPEC_FIELD_RULES, *[one.cls for one in MESSAGES if get_rule(one.cls).access is not UserRole.DEPLOYER]]
    assert [cls for cls in ignored if read_marks(cls, Restriction)] == []


def test_unmarked_message_and_request_field_are_refused() -> None:
    @allow(UserRole.DEPLOYER)
    @frozen
    class Marked:
        added_later: bool = False
        force: Unrestricted[bool] = False

    @frozen
    class Unmarked(Marked):
        pass

    store, anna = World().store, User("anna", UserRole.DEPLOYER, ("shop",))
    authorize_message(store, anna, Marked(force=True))
    for message in (Marked(added_later=True), Unmarked()):
        with pytest.raises(SwarmError) as caught:
            authorize_message(store, anna, message)
        assert caught.value.code is ErrorCode.DENIED


def test_codec_ignores_marks_that_another_library_has_resolved() -> None:
    @frozen
    class Reply:
        count: Shown[Unrestricted[int]]

    assert get_stored_fields(attrs.resolve_types(Reply))[0].type is int


def test_field_cannot_have_two_visibilities() -> None:
    class Reply:
        token: Shown[Masked[str]]

    with pytest.raises(TypeError, match="more than one"):
        read_marks(Reply, Visibility)
