"""Decides which nodes still need their reboot, and which availability each gets back. Pure.

The client keeps no journal. A run leaves three traces, from which any later run continues:

- A file in the machine's /run, which only a reboot removes.
- The label `swarm.reboot`, from before the reboot until the node's services are ready again.
- The label `swarm.rebooted`, from then until the run ends.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import Any

from swarm.classes import frozen
from swarm.plan.volumes.reboots import RebootMark, find_reboot_mark

REBOOTED_LABEL = "swarm.rebooted"
ALL_NODES_RUN = "all"
RESUME_WITHIN_S = 24 * 3600
"""Seconds for which the reboots of an unfinished run count. Whoever asks later has a new reason, such as a new kernel."""
SHUTDOWN_DELAY_MAX_S = 60
"""Seconds from the last announcement of a reboot until the shutdown begins. A systemd inhibitor may delay it."""
SHUTDOWN_MAX_S = 30 * 60
"""Seconds after which systemd forces a reboot."""
PLANNED_REBOOTS_PROTOCOL = 13
"""The protocol version of the first program that knows `swarm.reboot`, even while it is held at an older one."""


class Stage(StrEnum):
    """What remains to be done for a node."""

    REBOOT = "reboot"
    FINISH = "finish"
    """An earlier run has rebooted the node, but has not seen it return."""
    SKIP = "skip"


@frozen
class NodeSettings:
    """What `swarm node ls` says about a node, as far as its reboot is concerned."""

    availability: str = "active"
    mark: RebootMark | None = None
    rebooted: str = ""
    """The value of `swarm.rebooted`."""
    has_engine: bool = False
    knows_planned_reboots: bool = True

    @property
    def chosen_availability(self) -> str:
        """The availability that the user wants. A change since the mark was written is the user's."""
        return self.mark.prior if self.mark and self.mark.imposed == self.availability else self.availability


@frozen
class Machine:
    """What a server says about its own boot."""

    now: int = 0
    has_marker: bool = False
    """Whether the machine has stayed up since its reboot was announced."""
    is_stopping: bool = False
    is_unit_enabled: bool = True
    is_unit_active: bool = True
    is_engine_enabled: bool = True
    runs_client: bool = False


def parse_node_settings(views: Any) -> dict[str, NodeSettings]:
    """Parse the output of `swarm node ls`, and return the settings by node ID."""
    return {view["node"]["id"]: _parse_node(view["node"]["spec"], view["node"]["description"]) for view in views}


def _parse_node(spec: Mapping[str, Any], description: Mapping[str, Any]) -> NodeSettings:
    protocol = max(description["version"], description.get("program_protocol_version", 0))
    return NodeSettings(
        spec["availability"],
        find_reboot_mark(spec["labels"]),
        spec["labels"].get(REBOOTED_LABEL, ""),
        has_engine="docker" in description["executors"],
        knows_planned_reboots=protocol >= PLANNED_REBOOTS_PROTOCOL,
    )


def parse_machine(text: str) -> Machine:
    """Parse the words that the client's probe prints: the time, and then the name of each fact that is true."""
    now, *words = text.split()
    names = ("marker", "stopping", "enabled", "active", "engine", "client")
    return Machine(int(now), *(name in words for name in names))


def name_run(node_ids: Collection[str] | None) -> str:
    """Return the name that all runs for these nodes share. None stands for `--all`, whichever nodes there are."""
    return ALL_NODES_RUN if node_ids is None else hashlib.sha256(" ".join(sorted(node_ids)).encode()).hexdigest()[:12]


def format_rebooted(run: str, now: int) -> str:
    """Return the value of `swarm.rebooted`."""
    return f"{now}.{run}"


def find_stage(node: NodeSettings, machine: Machine, run: str) -> Stage:
    """Return what a run has left to do for a node."""
    if node.mark is not None:
        has_rebooted = machine.is_stopping or not machine.has_marker
        return Stage.FINISH if has_rebooted and machine.now - node.mark.at < RESUME_WITHIN_S else Stage.REBOOT
    return Stage.SKIP if _find_recent_run(node, machine.now) == run else Stage.REBOOT


def _find_recent_run(node: NodeSettings, now: int) -> str:
    """Return the name of the unfinished run that has rebooted the node, or an empty string if none counts."""
    at, _, run = node.rebooted.partition(".")
    return run if at.isdecimal() and now - int(at) < RESUME_WITHIN_S else ""


def find_spared_nodes(nodes: Mapping[str, NodeSettings], now: int) -> frozenset[str]:
    """Return the IDs of the nodes that no unfinished run has reached, if one has reached any other (`rolling.py`).

    A run for another selection of nodes counts too, because a script may reboot each node with a command of its own.
    """
    marked_ids = {id for id, node in nodes.items() if node.mark and now - node.mark.at < RESUME_WITHIN_S}
    reached_ids = marked_ids | {id for id, node in nodes.items() if _find_recent_run(node, now)}
    return frozenset(nodes.keys() - reached_ids if reached_ids else ())


def is_going_down(machine: Machine | None, reboot_age_s: int | None) -> bool:
    """Return True if a machine is shutting down, or may have been told to. `machine` is None if it does not answer.

    `reboot_age_s` is the age of the node's `swarm.reboot`. An interrupted run leaves the label, so it counts only for a while.
    """
    if machine is not None and machine.is_stopping:
        return True
    if reboot_age_s is None:
        return False
    if machine is None:  # sshd stops long before the daemon does.
        return reboot_age_s < SHUTDOWN_DELAY_MAX_S + SHUTDOWN_MAX_S
    return machine.has_marker and reboot_age_s < SHUTDOWN_DELAY_MAX_S


def build_mark(node: NodeSettings, wanted: str | None, now: int) -> RebootMark:
    """Return the mark for giving a node the `wanted` availability, or else the user's. A drained node stays drained."""
    prior = node.chosen_availability
    return RebootMark(now, prior, prior if wanted is None or prior == "drain" else wanted)


def list_machine_obstacles(name: str, node: NodeSettings, machine: Machine) -> list[tuple[str, str]]:
    """Return each reason why a machine must not be rebooted, with its remedy."""
    start_at_boot = "on the server, run `systemctl enable swarm`; without a unit, first create it with `swarm unit`"
    hand_over = "on the server, run `swarm stop && systemctl start swarm`; its tasks keep running"
    checks = (
        (
            machine.runs_client,
            f"this command runs on {name}, and would end with its reboot",
            "run it on another machine",
        ),
        (not machine.is_unit_enabled, f"the node {name} would not start at boot", start_at_boot),
        (not machine.is_unit_active, f"systemd is not running the daemon of {name}", hand_over),
        (
            node.has_engine and not machine.is_engine_enabled,
            f"the Docker Engine of {name} would not start at boot",
            "on the server, run `systemctl enable docker`",
        ),
    )
    return [(text, remedy) for is_obstacle, text, remedy in checks if is_obstacle]
