"""Tests for parsing constraint expressions and matching them against nodes."""

from __future__ import annotations

import pytest

from swarm.model.ids import NodeId
from swarm.model.objects import Node, NodeStatus
from swarm.model.placement.constraints import (
    Constraint,
    ConstraintError,
    compile_constraints,
    find_key_problem,
    find_label_problem,
    get_label_value,
    parse,
)
from swarm.model.specs import NodeDescription, NodeSpec, Platform
from swarm.model.states import NodeState, Role

LINUX = Platform("x86_64", "linux")


def make_node(
    id: str = "n1",
    hostname: str = "Host-1",
    address: str = "10.0.0.7",
    labels: dict[str, str] | None = None,
    engine: dict[str, str] | None = None,
    role: Role = Role.WORKER,
    platform: Platform = LINUX,
) -> Node:
    return Node(
        NodeId(id),
        NodeSpec(labels=labels or {}),
        role=role,
        description=NodeDescription(hostname=hostname, platform=platform, engine_labels=engine or {}),
        status=NodeStatus(NodeState.READY, address=address),
    )


def matches(expression: str, subject: Node) -> bool:
    return compile_constraints((expression,)).matches(subject)


@pytest.mark.parametrize(
    ("expression", "complaint"),
    [
        ("", "neither"),
        ("   ", "neither"),
        ("node.id", "neither"),
        ("node.id=x", "neither"),
        ("node.id<x", "neither"),
        ("1node==x", "key '1node'"),
        ("no de==x", "key 'no de'"),
        ("node.*==x", "key 'node.*'"),
        ("node.$==x", "key 'node.$'"),
        ("n==x", "key 'n'"),
        ("==x", "key ''"),
        ("node.id==", "no value"),
        ("node.id==   ", "no value"),
        ("node.id!=", "no value"),
        ("node.id==a,b", "value 'a,b'"),
        ("node.id==ü", "value 'ü'"),
        ("a!=b==c", "key 'a!=b'"),
    ],
)
def test_invalid_expression_is_rejected_with_a_reason_and_an_example(expression: str, complaint: str) -> None:
    with pytest.raises(ConstraintError) as refused:
        parse(expression)
    assert complaint in str(refused.value)
    assert "for example: node.labels.zone == east" in str(refused.value)
    assert isinstance(refused.value, ValueError)


@pytest.mark.parametrize(
    ("expression", "key", "negated", "value"),
    [
        ("node.id==x", "node.id", False, "x"),
        ("  node.ID  !=  x y  ", "node.ID", True, "x y"),
        ("_a.b-c==1", "_a.b-c", False, "1"),
        (r"node.labels.a==:-_.*()?+[]\^$|/", "node.labels.a", False, r":-_.*()?+[]\^$|/"),
        ("node.labels.example.com/zone==a", "node.labels.example.com/zone", False, "a"),
    ],
)
def test_an_expression_is_split_at_its_operator_and_trimmed(
    expression: str, key: str, negated: bool, value: str
) -> None:
    constraint = parse(expression)
    assert (constraint.key, constraint.negated, constraint.value) == (key, negated, value)


def test_expression_splits_at_the_first_equals_operator_before_not_equals() -> None:
    with pytest.raises(ConstraintError, match="value"):
        parse("node.id==a==b")
    with pytest.raises(ConstraintError, match="value"):
        parse("node.id==a!=b")


def test_a_list_is_parsed_once() -> None:
    assert compile_constraints(("node.id==a", "node.role==worker")) is compile_constraints(
        ("node.id==a", "node.role==worker")
    )


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("node.id==n1", True),
        ("node.id==N1", True),
        ("node.id==n", False),
        ("node.id==n1x", False),
        ("node.id!=n1", False),
        ("NODE.ID==n1", True),
        ("node.hostname==host-1", True),
        ("node.hostname==host-*", False),
        ("node.role==Worker", True),
        ("node.role==manager", False),
        ("node.role!=manager", True),
        ("node.platform.os==LINUX", True),
        ("node.platform.arch==x86_64", True),
        ("node.platform.arch==amd64", False),
        ("node.labels.zone==east", True),
        ("Node.Labels.zone==EAST", True),
        ("node.labels.Zone==east", False),
        ("node.labels.zone!=west", True),
        ("node.labels.dots==a.c", True),
        ("node.labels.dots==a*c", False),
        ("node.labels.example.com/rack==r 1", True),
        ("engine.labels.gpu==yes", True),
        ("engine.labels.gpu!=yes", False),
        ("node.speed==fast", False),
        ("node.speed!=fast", False),
        ("node.labels.==a", False),
        ("node.labels.!=a", False),
    ],
)
def test_attribute_must_match_in_full_ignoring_case(expression: str, expected: bool) -> None:
    labels = {"zone": "East", "dots": "a.c", "example.com/rack": "R 1"}
    assert matches(expression, make_node(labels=labels, engine={"gpu": "Yes"})) is expected


@pytest.mark.parametrize("attribute", ["hostname", "platform.os", "platform.arch", "labels.zone"])
def test_missing_attribute_matches_only_not_equals(attribute: str) -> None:
    bare = make_node(hostname="", platform=Platform())
    assert not matches(f"node.{attribute}==x", bare)
    assert matches(f"node.{attribute}!=x", bare)


@pytest.mark.parametrize(
    ("value", "address", "equal", "differs"),
    [
        ("10.0.0.7", "10.0.0.7", True, False),
        ("10.0.0.7", "10.0.0.8", False, True),
        ("10.0.0.0/24", "10.0.0.7", True, False),
        ("10.0.0.9/24", "10.0.0.7", True, False),
        ("10.0.1.0/24", "10.0.0.7", False, True),
        ("::1", "0:0:0:0:0:0:0:1", True, False),
        ("fe80::/10", "fe80::1%eth0", True, False),
        ("10.0.0.7", "::ffff:10.0.0.7", True, False),
        ("fe80::/10", "10.0.0.7", False, True),
        ("10.0.0.7", "", False, True),
        ("10.0.0.0/24", "", False, True),
        ("10.0.0", "10.0.0.7", False, False),
        ("10.0.0.0/33", "10.0.0.7", False, False),
        ("10.0.0.0/255.255.255.0", "10.0.0.7", False, False),
        ("host", "10.0.0.7", False, False),
    ],
)
def test_addresses_compare_as_numbers_and_a_malformed_one_matches_nothing(
    value: str, address: str, equal: bool, differs: bool
) -> None:
    subject = make_node(address=address)
    assert matches(f"node.ip=={value}", subject) is equal
    assert matches(f"node.ip!={value}", subject) is differs


def test_all_constraints_must_match_and_failing_ones_are_listed() -> None:
    both = compile_constraints(("node.role == worker", "node.labels.zone==east", "node.id!=n2"))
    assert both.matches(make_node(labels={"zone": "east"}))
    assert not both.matches(make_node(labels={"zone": "west"}))
    assert [constraint.text for constraint in both.find_unsatisfied_constraints(make_node(id="n2"))] == [
        "node.labels.zone == east",
        "node.id != n2",
    ]
    assert compile_constraints(()).matches(make_node())


def test_a_preference_reads_the_same_labels() -> None:
    subject = make_node(labels={"zone": "a"}, engine={"kernel": "6"})
    assert get_label_value("node.labels.zone", subject) == "a"
    assert get_label_value("NODE.LABELS.zone", subject) == "a"
    assert get_label_value("node.labels.Zone", subject) == ""
    assert get_label_value("engine.labels.kernel", subject) == "6"
    assert get_label_value("node.id", subject) is None


@pytest.mark.parametrize("key", ["zone", "node.label.zone", "node.labels.", "node.name", "labels.zone"])
def test_unknown_key_error_lists_the_valid_keys(key: str) -> None:
    problem = find_key_problem(Constraint(key, False, "a"))
    assert problem is not None
    assert repr(key) in problem and "node.labels.NAME" in problem and "node.hostname" in problem


@pytest.mark.parametrize(
    "key", ["node.id", "Node.Role", "node.ip", "node.labels.zone", "engine.labels.os", "NODE.LABELS.a"]
)
def test_known_key_is_accepted(key: str) -> None:
    assert find_key_problem(Constraint(key, True, "a")) is None


@pytest.mark.parametrize(
    ("name", "value", "can_be_asked"),
    [
        ("zone", "a", True),
        ("example.com/rack", "r-1 b", True),
        ("empty", "", True),
        ("näme", "a", False),
        ("zone", "Köln", False),
        ("a b", "c", False),
        ("a==b", "c", False),
        ("a", "b==c", False),
    ],
)
def test_label_that_no_constraint_can_express_is_reported(name: str, value: str, can_be_asked: bool) -> None:
    assert (find_label_problem(name, value) is None) is can_be_asked
