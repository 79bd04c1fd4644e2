"""Applies `--network` flags to a service, and describes the result for `svc inspect`. Pure.

`--network` sets all networks of the containers, on an update too; `--network-add` and `--network-rm` change single
ones. `host`, `default`, `none`, `container:NAME` and `service:NAME` are not networks of the cluster, and exclude all others.
"""

from __future__ import annotations

from attrs import evolve

from swarm.commands.common.parse import fields_of
from swarm.commands.services.flag_values import Flags, listed
from swarm.model.specs import ContainerSpec, NetworkUse, TaskSpec
from swarm.model.states import NetworkMode

_ALIAS = "alias="


def network_use(text: str) -> NetworkUse:
    """Parse `backend`, or `name=backend,alias=db,alias=primary`."""
    parts = [part.strip() for part in text.split(",")] if "=" in text else [f"name={text}"]
    aliases = [part.removeprefix(_ALIAS) for part in parts if part.startswith(_ALIAS)]
    others = [part for part in parts if not part.startswith(_ALIAS)]
    name = fields_of(others, f"--network {text!r}", frozenset({"name", "alias"})).get("name")
    if not name or not all(aliases):
        raise ValueError(f"--network {text!r} is not a network: write NAME or name=NAME,alias=ALIAS")
    return NetworkUse(name, tuple(dict.fromkeys(aliases)))


def _own(text: str) -> NetworkMode | None:
    """The network mode that the text names, if it is not a network of the cluster."""
    return next((mode for mode in NetworkMode if mode.value == text.strip().lower()), None)


def _network_of(text: str) -> str:
    """The same for the network of another container, or none."""
    return text.strip() if text.strip() == "none" or text.startswith(("container:", "service:")) else ""


def with_networks(task: TaskSpec, flags: Flags) -> TaskSpec:
    """The task with the given networks. `ValueError` names the flag."""
    if not isinstance(task.runtime, ContainerSpec):
        return task
    for text in (it for it in flags.get("network_add", ()) if _own(it) or _network_of(it)):
        raise ValueError(f"--network-add {text}: it cannot be combined with others; write --network {text}")
    for text in (it for it in flags.get("network_rm", ()) if _own(it) or _network_of(it)):
        raise ValueError(f"--network-rm {text}: write --network with the networks to use instead")
    stored, mode, shared = task.networks, task.runtime.network, task.runtime.isolation.network_of
    if "network" in flags:
        named = dict.fromkeys(flags["network"])
        own = next(filter(None, map(_own, named)), None)
        shared = next(filter(None, map(_network_of, named)), "")
        if (own or shared) and len(named) > 1:
            raise ValueError(f"--network {shared or own} does not go with another network")
        stored, mode = (), own or NetworkMode.DEFAULT
        flags = {**flags, "network": [] if own or shared else list(named)}
    networks = listed(flags, "network", stored, network_use, lambda use: use.name.casefold(), str.casefold)
    isolation = evolve(task.runtime.isolation, network_of=shared)
    return evolve(task, runtime=evolve(task.runtime, network=mode, isolation=isolation), networks=networks)


def networks_text(task: TaskSpec) -> str:
    """Describe the networks: `backend (alias db, primary), front`. Without networks of the cluster, the network
    mode."""
    if task.networks:
        return ", ".join(
            use.name + (f" (alias {', '.join(use.aliases)})" if use.aliases else "") for use in task.networks
        )
    if not isinstance(task.runtime, ContainerSpec):
        return ""
    return task.runtime.isolation.network_of or task.runtime.network.value
