"""Chooses the platform to build an image for, and the variant of a multi-platform image to upload. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress

from swarm.model.objects import Node
from swarm.model.placement.constraints import ConstraintError, compile_constraints
from swarm.model.specs import Platform
from swarm.plan.images.platforms import can_run_image, format_platform, normalize_platform


def list_node_platforms(nodes: Iterable[Node], constraints: tuple[str, ...] = ()) -> list[Platform]:
    """Return the platform of each node that has an engine and meets the constraints. If none meets them, ignore them."""
    engines = [node for node in nodes if "docker" in (*node.description.executors, *node.description.silent)]
    with suppress(ConstraintError):  # The leader reports invalid constraints.
        engines = [*filter(compile_constraints(constraints).matches, engines)] or engines
    return [normalize_platform(node.description.platform) for node in engines]


def choose_build_platform(nodes: Iterable[Platform], choices: Iterable[Collection[str]]) -> str:
    """Return the platform that all nodes share, such as `linux/amd64`, or an empty string if they have several.

    `choices` holds each list of platforms that the user has given the builder. If one lacks the nodes' platform, the
    result is empty too.
    """
    platform, *others = {format_platform(node) for node in nodes if node.architecture} or {""}
    return "" if others or not all(platform in chosen for chosen in choices) else platform


def choose_variant(variants: Sequence[Platform], nodes: Sequence[Platform], chosen: Sequence[Platform] = ()) -> int:
    """Return the index of the variant that the most nodes can run. A tie goes to the variant that is native to more
    nodes.

    A variant for one of the platforms that the user has `chosen` for the service takes precedence over all others.
    """

    def rank(index: int) -> tuple[bool, int, int]:
        variant = normalize_platform(variants[index])
        able = sum(can_run_image(node, variant) for node in nodes)
        return variant in map(normalize_platform, chosen), able, nodes.count(variant)

    return max(range(len(variants)), key=rank)
