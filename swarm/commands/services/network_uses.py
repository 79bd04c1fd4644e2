"""Applies the `--network` flags to a service, and formats the result for `svc inspect`.

`--network` replaces all of the containers' networks, even in an update; `--network-add` and `--network-rm` change
individual ones. `host`, `default`, `none`, `container:NAME` and `service:NAME` are not cluster networks and cannot be
combined with any other.
"""

from __future__ import annotations

from attrs import evolve

from swarm.commands.common.parse import parse_fields
from swarm.commands.services.flag_values import Flags, apply_list_flags
from swarm.model.specs import ContainerSpec, NetworkAttachment, TaskSpec
from swarm.model.states import NetworkMode

_ALIAS_PREFIX = "alias="


def parse_network_attachment(text: str) -> NetworkAttachment:
    """Parse `backend`, or `name=backend,alias=db,alias=primary`."""
    parts = [part.strip() for part in text.split(",")] if "=" in text else [f"name={text}"]
    aliases = [part.removeprefix(_ALIAS_PREFIX) for part in parts if part.startswith(_ALIAS_PREFIX)]
    others = [part for part in parts if not part.startswith(_ALIAS_PREFIX)]
    name = parse_fields(others, f"--network {text!r}", frozenset({"name", "alias"})).get("name")
    if not name or not all(aliases):
        raise ValueError(f"--network {text!r} is not a network: write NAME or name=NAME,alias=ALIAS")
    return NetworkAttachment(name, tuple(dict.fromkeys(aliases)))


def _parse_network_mode(text: str) -> NetworkMode | None:
    """Return the network mode that `text` names, or None if it is not a mode."""
    return next((mode for mode in NetworkMode if mode.value == text.strip().lower()), None)


def _parse_shared_network(text: str) -> str:
    """Return `text` if it is `none` or refers to the network of another container or service. Otherwise return an empty
    string.
    """
    return text.strip() if text.strip() == "none" or text.startswith(("container:", "service:")) else ""


def apply_network_flags(task: TaskSpec, flags: Flags) -> TaskSpec:
    """Return the task spec with the network flags applied. If a flag is invalid, raise a `ValueError` that names the flag."""
    if not isinstance(task.runtime, ContainerSpec):
        return task
    for text in (
        value for value in flags.get("network_add", ()) if _parse_network_mode(value) or _parse_shared_network(value)
    ):
        raise ValueError(
            f"--network-add {text}: this mode cannot be combined with other networks; write --network {text}"
        )
    for text in (
        value for value in flags.get("network_rm", ()) if _parse_network_mode(value) or _parse_shared_network(value)
    ):
        raise ValueError(
            f"--network-rm {text}: a network mode cannot be removed; use --network to set the networks that replace it"
        )
    stored, mode, shared = task.networks, task.runtime.network, task.runtime.isolation.network_of
    if "network" in flags:
        requested = dict.fromkeys(flags["network"])
        new_mode = next(filter(None, map(_parse_network_mode, requested)), None)
        shared = next(filter(None, map(_parse_shared_network, requested)), "")
        if (new_mode or shared) and len(requested) > 1:
            raise ValueError(f"--network {shared or new_mode} cannot be combined with another network")
        stored, mode = (), new_mode or NetworkMode.DEFAULT
        flags = {**flags, "network": [] if new_mode or shared else list(requested)}
    networks = apply_list_flags(
        flags, "network", stored, parse_network_attachment, lambda use: use.name.casefold(), str.casefold
    )
    isolation = evolve(task.runtime.isolation, network_of=shared)
    return evolve(task, runtime=evolve(task.runtime, network=mode, isolation=isolation), networks=networks)


def format_networks(task: TaskSpec) -> str:
    """Format a task's networks, as in `backend (alias db, primary), front`, or its network mode if it has no cluster
    networks.
    """
    if task.networks:
        return ", ".join(
            use.name + (f" (alias {', '.join(use.aliases)})" if use.aliases else "") for use in task.networks
        )
    if not isinstance(task.runtime, ContainerSpec):
        return ""
    return task.runtime.isolation.network_of or task.runtime.network.value
