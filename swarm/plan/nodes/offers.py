"""What a node offers to tasks and to other nodes, and why it lacks something. Pure.

Each subsystem that tasks rely on says `why_not` in one text: the cause, and what helps. The node's description then has
the plugin or the reason, never both. The scheduler places by plugins; `svc why`, `node ls` and `doctor` show the reasons.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.specs import NodeDescription

NOT_ROOT = "the node does not run as root"
ENGINE_ELSEWHERE = "the Docker Engine has its own network, like a rootless engine or one in a virtual machine"
ENGINE_REMOTE = "the Docker Engine may run on another machine"
ENGINE_PODMAN = "Podman removes a network's bridge while no container uses it; a Docker Engine keeps it"
CHOSEN = frozenset({NOT_ROOT, ENGINE_ELSEWHERE, ENGINE_REMOTE, ENGINE_PODMAN})
"""Reasons that belong to the way in which somebody set up the node. All others are faults."""
_IN_WORDS = {MESH_PLUGIN: "ports that are published on every node", NETWORK_PLUGIN: "networks of the cluster"}


def offering(description: NodeDescription, plugin: tuple[str, str], why_not: str) -> NodeDescription:
    """The description with this plugin, or with the reason why the node lacks it."""
    if why_not:
        return evolve(description, lacks=tuple(sorted({*description.lacks, (plugin[1], why_not)})))
    return evolve(description, plugins=tuple(sorted({*description.plugins, plugin})))


def completed(now: NodeDescription, before: NodeDescription) -> NodeDescription:
    """`now`, with the offers of `before` for whatever it says nothing about: a runtime does not answer."""
    said = {name for _, name in now.plugins} | {name for name, _ in now.lacks}
    return evolve(
        now,
        plugins=tuple(sorted({*now.plugins, *((kind, name) for kind, name in before.plugins if name not in said)})),
        lacks=tuple(sorted({*now.lacks, *((name, why) for name, why in before.lacks if name not in said)})),
    )


def why_without(description: NodeDescription, plugin: tuple[str, str]) -> str:
    """Why the node lacks this plugin; empty when it has it, or does not say."""
    return next((why for name, why in description.lacks if name == plugin[1]), "")


def lacking(description: NodeDescription) -> Iterator[tuple[str, str]]:
    """What the node takes no tasks with, in words, and the reason. One reason may concern several things."""
    whats: dict[str, list[str]] = {}
    for plugin, words in _IN_WORDS.items():
        if why := why_without(description, plugin):
            whats.setdefault(why, []).append(words)
    yield from ((" or ".join(words), why) for why, words in whats.items())
