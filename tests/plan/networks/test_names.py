"""Tests how a name resolves for a container, depending on the container's stack."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.plan.networks.precedence import AddressesByStack, select_addresses

ADDRESSES = st.lists(st.integers(0, 9).map("10.64.0.{}".format), max_size=3, unique=True).map(tuple)
NETWORKS = st.lists(st.dictionaries(st.sampled_from(["", "one", "two"]), ADDRESSES, max_size=3), max_size=3)


def test_name_in_own_stack_takes_precedence_on_any_network() -> None:
    proxy, default = {"two": ("10.64.0.2",)}, {"one": ("10.65.0.1",)}
    assert select_addresses("one", [proxy, default]) == ("10.65.0.1",), "the shared network comes first"
    assert select_addresses("two", [proxy, default]) == ("10.64.0.2",)
    assert select_addresses("", [proxy | {"one": ("10.64.0.1",)}]) == ("10.64.0.2", "10.64.0.1")
    assert select_addresses("one", [{"one": (), "two": ("10.64.0.2",)}]) == (), "it starts again, and is no other's"
    assert select_addresses("three", [proxy, default]) == ("10.64.0.2",)


@given(stack=st.sampled_from(["", "one", "two", "three"]), found=NETWORKS)
def test_name_resolves_on_one_network_and_prefers_own_stack(stack: str, found: list[AddressesByStack]) -> None:
    answer = select_addresses(stack, found)
    assert (answer is None) == (not any(found)), "every name that a network has is found"
    if answer is None:
        return
    own = [by_stack[stack] for by_stack in found if stack and stack in by_stack]
    allowed = own or [sum(by_stack.values(), ()) for by_stack in found if by_stack]
    assert set(answer) == set(allowed[0]) and len(answer) == len(set(answer))
    assert select_addresses(stack, [*found, {"other": ("10.64.0.10",)}]) == answer, "a further network changes nothing"
