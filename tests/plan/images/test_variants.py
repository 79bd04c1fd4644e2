"""Tests the choice among the platforms of an image."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.specs import Platform
from swarm.plan.images.platforms import can_run_image
from swarm.plan.images.variants import choose_variant

AMD64, I386, ARM64, ARM = PLATFORMS = [Platform(name, "linux") for name in ("amd64", "386", "arm64", "arm")]


def test_variant_suits_the_most_nodes_unless_the_service_names_one() -> None:
    assert choose_variant([ARM64, I386, AMD64], [AMD64, AMD64, ARM64]) == 2
    assert choose_variant([ARM64, ARM], [ARM64, ARM]) == 1
    assert choose_variant([AMD64, ARM64], [AMD64, AMD64, ARM64], [Platform("aarch64", "linux")]) == 1


@given(st.lists(st.sampled_from(PLATFORMS), min_size=1), st.lists(st.sampled_from(PLATFORMS)))
def test_variant_can_run_if_any_can(variants: list[Platform], nodes: list[Platform]) -> None:
    able = [variant for variant in variants if any(can_run_image(node, variant) for node in nodes)]
    assert variants[choose_variant(variants, nodes)] in (able or variants)
