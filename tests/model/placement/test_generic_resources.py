"""Tests for generic resources: parsing, capacity checks, claims, and free capacity across leader changes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.placement.generic_resources import (
    GenericResourceError,
    claim_resources,
    compute_free_resources,
    deduct_claims_or_find_missing,
    get_free_amount,
    has_enough_resources,
    merge_resource_requests,
    parse,
    to_text,
)
from swarm.model.specs import GenericResource

GPUS = GenericResource("gpu", 3, ("a", "b", "c"))
SSD = GenericResource("ssd", 4)


def make_request(kind: str, amount: int) -> GenericResource:
    return GenericResource(kind, amount)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", ()),
        ("ssd=4", (SSD,)),
        ("ssd=0", (GenericResource("ssd", 0),)),
        ("gpu=a,gpu=b,gpu=c", (GPUS,)),
        ("gpu=a", (GenericResource("gpu", 1, ("a",)),)),
        ("gpu=a,ssd=4,gpu=b,gpu=c", (GPUS, SSD)),
        (" gpu = a , gpu=b,gpu=c", (GPUS,)),
    ],
)
def test_valid_text_is_parsed(text: str, expected: tuple[GenericResource, ...]) -> None:
    assert parse(text) == expected


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("gpu", "kind=value"),
        ("gpu=", "kind=value"),
        ("=3", "kind=value"),
        ("gpu=1,", "kind=value"),
        ("gpu=-1", "0 or more"),
        ("gpu=1,gpu=2", "more than one amount"),
        ("gpu=1,gpu=a", "mixes"),
        ("gpu=a,gpu=a", "twice"),
        ("gpu=a\nssd=1", "one line"),
    ],
)
def test_invalid_text_is_rejected_with_a_reason(text: str, complaint: str) -> None:
    with pytest.raises(GenericResourceError, match=complaint):
        parse(text)


def test_formatting_and_parsing_round_trip() -> None:
    assert parse(to_text((GPUS, SSD))) == (GPUS, SSD)


@pytest.mark.parametrize(
    ("request_", "fits"),
    [
        (make_request("ssd", 3), True),
        (make_request("ssd", 4), True),
        (make_request("ssd", 5), False),
        (make_request("gpu", 3), True),
        (make_request("gpu", 4), False),
        (make_request("tpu", 1), False),
        (GenericResource("gpu", 1, ("a",)), False),
    ],
)
def test_request_fits_only_within_the_free_capacity(request_: GenericResource, fits: bool) -> None:
    assert has_enough_resources(compute_free_resources((GPUS, SSD), {}, {}), (request_,)) is fits


def test_a_claim_subtracts_an_amount_and_takes_the_first_items_in_order() -> None:
    left = compute_free_resources((GPUS, SSD), {}, {})
    assert claim_resources(left, (make_request("gpu", 2), make_request("ssd", 3))) == (
        GenericResource("gpu", 2, ("a", "b")),
        make_request("ssd", 3),
    )
    assert left == {"gpu": ("c",), "ssd": 1}


def test_new_leader_does_not_reassign_items_that_tasks_hold() -> None:
    """SwarmKit claims from scratch after a leader change, so two tasks may get the same item."""
    left = compute_free_resources((GPUS,), {"gpu": 1}, {"gpu": {"a": 1}})
    assert claim_resources(left, (make_request("gpu", 1),)) == (GenericResource("gpu", 1, ("b",)),)


def test_held_resources_stay_reserved_when_a_kind_changes_form() -> None:
    assert compute_free_resources((make_request("gpu", 3),), {"gpu": 2}, {"gpu": {"a": 1, "b": 1}}) == {"gpu": 1}
    assert compute_free_resources((GPUS,), {"gpu": 2}, {}) == {"gpu": ("c",)}
    assert compute_free_resources((make_request("gpu", 1),), {"gpu": 2}, {}) == {"gpu": 0}


def test_requests_of_one_kind_are_added_up() -> None:
    assert merge_resource_requests((make_request("gpu", 1), make_request("ssd", 1), make_request("gpu", 2))) == (
        make_request("gpu", 3),
        make_request("ssd", 1),
    )


def test_a_claim_is_lost_when_its_item_its_amount_or_its_form_is_gone() -> None:
    held = (GenericResource("gpu", 1, ("b",)),)
    assert deduct_claims_or_find_missing(held, compute_free_resources((GPUS,), {}, {})) is None
    assert (
        deduct_claims_or_find_missing(held, compute_free_resources((GenericResource("gpu", 1, ("x",)),), {}, {}))
        == held[0]
    )
    assert deduct_claims_or_find_missing(held, compute_free_resources((make_request("gpu", 5),), {}, {})) == held[0]
    assert deduct_claims_or_find_missing(held, {}) == held[0]
    assert deduct_claims_or_find_missing(
        (make_request("ssd", 2),), compute_free_resources((make_request("ssd", 1),), {}, {})
    ) == make_request("ssd", 2)
    left = compute_free_resources((SSD,), {}, {})
    assert deduct_claims_or_find_missing((make_request("ssd", 3),), left) is None
    assert left == {"ssd": 1}
    assert deduct_claims_or_find_missing((make_request("ssd", 2),), left) == make_request("ssd", 2)


kinds = st.sampled_from(["gpu", "ssd", "tpu"])


@st.composite
def advertised_resources(draw: st.DrawFn) -> tuple[GenericResource, ...]:
    found = []
    for kind in sorted(draw(st.sets(kinds))):
        if draw(st.booleans()):
            items = tuple(f"{kind}-{i}" for i in range(draw(st.integers(1, 5))))
            found.append(GenericResource(kind, len(items), items))
        else:
            found.append(GenericResource(kind, draw(st.integers(0, 5))))
    return tuple(found)


@given(advertised_resources(), st.lists(st.builds(make_request, kinds, st.integers(1, 3)), max_size=12))
def test_claims_never_share_an_item_or_exceed_an_amount_across_leaders(
    present: tuple[GenericResource, ...], requests: list[GenericResource]
) -> None:
    """Each claim is made by a new leader, which knows only what the tasks hold."""
    amounts: dict[str, int] = {}
    items: dict[str, dict[str, int]] = {}
    for request in requests:
        left = compute_free_resources(present, amounts, items)
        if not has_enough_resources(left, (request,)):
            assert get_free_amount(left, request.kind) < request.amount or request.kind not in left
            continue
        (got,) = claim_resources(left, (request,))
        amounts[got.kind] = amounts.get(got.kind, 0) + got.amount
        for item in got.items:
            held = items.setdefault(got.kind, {})
            assert item not in held
            held[item] = 1
        assert left == compute_free_resources(present, amounts, items)
    for resource in present:
        assert amounts.get(resource.kind, 0) <= resource.amount
