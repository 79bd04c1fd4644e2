"""Tests the length of a common prefix."""

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.prefixes import count_common_prefix


@given(st.text("ab"), st.text("ab"))
def test_common_prefix_is_the_longest(first, second):
    count = count_common_prefix(first, second)
    assert count == max(size for size in range(len(first) + 1) if second.startswith(first[:size]))


def test_path_components_are_compared_whole():
    assert count_common_prefix(["var", "lib"], ("var", "library", "data")) == 1
