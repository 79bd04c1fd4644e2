"""What a name means to a container, by the stack that it belongs to."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.plan.networks.precedence import Found, addresses_for

ADDRESSES = st.lists(st.integers(0, 9).map("10.64.0.{}".format), max_size=3, unique=True).map(tuple)
NETWORKS = st.lists(st.dictionaries(st.sampled_from(["", "one", "two"]), ADDRESSES, max_size=3), max_size=3)


def test_a_stacks_own_database_wins_on_whichever_network_it_is() -> None:
    proxy, default = {"two": ("10.64.0.2",)}, {"one": ("10.65.0.1",)}
    assert addresses_for("one", [proxy, default]) == ("10.65.0.1",), "the shared network comes first"
    assert addresses_for("two", [proxy, default]) == ("10.64.0.2",)
    assert addresses_for("", [proxy | {"one": ("10.64.0.1",)}]) == ("10.64.0.2", "10.64.0.1")
    assert addresses_for("one", [{"one": (), "two": ("10.64.0.2",)}]) == (), "it starts again, and is no other's"
    assert addresses_for("three", [proxy, default]) == ("10.64.0.2",)


@given(stack=st.sampled_from(["", "one", "two", "three"]), found=NETWORKS)
def test_a_name_leads_to_one_network_and_to_the_own_stack_if_that_has_it(stack: str, found: list[Found]) -> None:
    answer = addresses_for(stack, found)
    assert (answer is None) == (not any(found)), "every name that a network has is found"
    if answer is None:
        return
    own = [by_stack[stack] for by_stack in found if stack and stack in by_stack]
    allowed = own or [sum(by_stack.values(), ()) for by_stack in found if by_stack]
    assert set(answer) == set(allowed[0]) and len(answer) == len(set(answer))
    assert addresses_for(stack, [*found, {"other": ("10.64.0.10",)}]) == answer, "a further network changes nothing"
