"""Gives the confined containers of each stack their own bridge network instead of the engine's default bridge.

All containers on the default bridge can reach each other, whereas the engine's own firewall rules separate its bridge
networks. This isolation therefore needs only the engine's API: no root, `nft`, or `wg`.

A stack bridge belongs to one stack on one node. It is created with the first container and removed after the last one.
Nodes that share an engine have separate bridges, so they do not race for them.

Addresses come from the engine's pools, which the host's administrator may have configured. By default, the pools allow
only 30 networks, so the subnet that the engine picks is used as a block and divided among up to 64 stack bridges.
"""

from __future__ import annotations

import hashlib
import logging
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from ipaddress import IPv4Network
from operator import methodcaller
from typing import Any

import trio

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.cluster_networks.config import BRIDGE_NAME_OPTION, OPTION_MTU
from swarm.executors.docker.config import LABEL_NODE_ID, LABEL_NODE_STATE
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.model.addresses.subnets import STACK_BRIDGE_PREFIX, subnets_overlap
from swarm.model.ids import NodeId
from swarm.ports.storage import disk

LABEL_STACK_BRIDGE = "swarm.stack-bridge"
"""The label that marks a network as a stack bridge. Its value is the address block that the bridge's subnet was
allocated from, or empty if the engine chose the subnet.
"""
SUBNET_PREFIX_LENGTH = 22
"""The prefix length of a stack bridge's subnet, which allows 1,021 containers. A Linux bridge has at most 1,023 ports."""
INHERITED_BRIDGE_OPTIONS = (
    OPTION_MTU,
    "com.docker.network.bridge.enable_icc",
    "com.docker.network.bridge.enable_ip_masquerade",
    "com.docker.network.bridge.host_binding_ipv4",
)
"""The driver options that a stack bridge inherits from the default bridge. The engine's `--mtu`, `--icc`, `--ip-masq`
and `--ip` flags set them on the default bridge only.
"""
DEVICE_NAME_LENGTH_MAX = 15
CREATE_ATTEMPTS_MAX = 3
"""The number of subnets to try before letting the engine choose one. An attempt can fail because another node takes the
subnet first.
"""
UNUSED_BRIDGE_SWEEP_PERIOD_S = 60.0

log = logging.getLogger("swarm.docker")


class StackBridges:
    """Manages the stack bridges of one node. `state` is a directory that exists for as long as the node does."""

    def __init__(self, engine: Engine, node_id: NodeId, state: str) -> None:
        self._engine = engine
        self._node_id = node_id
        self._state = state
        self._lock = trio.Lock()
        self._pending_container_counts: Counter[str] = Counter()
        """The number of containers that are being created on each bridge. The engine does not list them yet."""

    @asynccontextmanager
    async def hold(self, name: str) -> AsyncIterator[None]:
        """Create the bridge if it is missing, and prevent its removal until the block exits. Does nothing for an empty
        name.
        """
        self._pending_container_counts[name] += 1
        try:
            await self.ensure(name)
            yield
        finally:
            self._pending_container_counts[name] -= 1
            if not self._pending_container_counts[name]:
                del self._pending_container_counts[name]

    async def ensure(self, name: str) -> None:
        """Create the bridge if it is missing. Does nothing for an empty name. Raises `ExecutorError`."""
        if not name:
            return
        async with self._lock:
            network = await self._engine.find("network", name)
            if network is None:
                await self._create_bridge(name)
            elif LABEL_STACK_BRIDGE not in (network.get("Labels") or {}):
                raise ExecutorError(
                    f"the Docker Engine has a network {name} that swarm did not create; "
                    f"remove that network with `docker network rm {name}`"
                )

    async def release(self, name: str) -> None:
        """Remove the bridge if no container refers to it. Never raises: `sweep` tries again."""
        if not name:
            return
        try:
            async with self._lock:
                if name not in self._pending_container_counts:
                    await self._remove_if_unused(name)
        except ExecutorError as error:
            log.debug("could not remove network %s: %s", name, error)

    async def sweep(self) -> None:
        """Remove the unused stack bridges of this node, and those of nodes whose state directory no longer exists.
        Never raises.
        """
        try:
            networks = await self._engine.call(
                methodcaller("networks", filters={"label": [LABEL_STACK_BRIDGE]}), is_read=True
            )
        except ExecutorError:
            return
        for network in networks:
            labels = network["Labels"]
            if labels.get(LABEL_NODE_ID) == self._node_id or not disk.is_directory(labels.get(LABEL_NODE_STATE, "")):
                await self.release(network["Name"])

    async def run_sweep_loop(self) -> None:
        """Remove unused stack bridges periodically until canceled. A bridge is left behind if a daemon crashes after
        removing a container but before removing its bridge.
        """
        while True:
            await trio.sleep(UNUSED_BRIDGE_SWEEP_PERIOD_S)
            await self.sweep()

    async def _remove_if_unused(self, name: str) -> None:
        # The engine itself protects only networks with running containers. A created one needs its network as well.
        listing = methodcaller("containers", all=True, quiet=True, filters={"network": [name]})
        if await self._engine.call(listing, is_read=True):
            return
        network = await self._engine.find("network", name)
        if network is not None and LABEL_STACK_BRIDGE in (network.get("Labels") or {}):
            await self._engine.call(methodcaller("remove_network", network["Id"]))

    async def _create_bridge(self, name: str) -> None:
        networks = await self._engine.call(methodcaller("networks"), is_read=True)
        options = build_bridge_options(name, networks)
        if await self._create_with_candidate_subnets(name, options, find_free_subnets(networks)):
            return
        # No block has a free subnet. The engine has no call that reserves addresses, so let it choose them for a
        # network, and then replace that network with a smaller one.
        await self._create_from_engine_pools(name, options)
        network = await self._engine.find("network", name)
        block = "" if network is None else next(iter(_list_ipv4_subnets(network)), "")
        if network is None or not block or IPv4Network(block).prefixlen >= SUBNET_PREFIX_LENGTH:
            return
        try:
            await self._engine.call(methodcaller("remove_network", network["Id"]))
        except EngineRefused as error:
            raise TemporaryError(f"network {name} cannot be resized: {error}") from None
        if not await self._create_with_candidate_subnets(name, options, _split_address_block(block)):
            await self._create_from_engine_pools(name, options)

    async def _create_with_candidate_subnets(
        self, name: str, options: Mapping[str, str], candidates: Iterable[tuple[str, str]]
    ) -> bool:
        """Try to create the network with the first few (block, subnet) candidates. Return True on success."""
        for _, (block, subnet) in zip(range(CREATE_ATTEMPTS_MAX), candidates, strict=False):
            try:
                await self._create_network(name, options, block, {"Driver": "default", "Config": [{"Subnet": subnet}]})
            except EngineRefused as error:
                log.debug("cannot create network %s with subnet %s: %s", name, subnet, error)
            else:
                return True
        return False

    async def _create_from_engine_pools(self, name: str, options: Mapping[str, str]) -> None:
        try:
            await self._create_network(name, options, "", None)
        except EngineRefused as error:
            if error.is_conflict:  # an earlier call timed out, and has succeeded since
                raise TemporaryError(f"network {name} cannot be created: {error}") from None
            raise ExecutorError(
                f"network {name}, which isolates this stack's containers, cannot be created: {error}; if the engine has "
                "no free addresses, run `docker network prune` on the node or extend the engine's `default-address-pools`"
            ) from None

    async def _create_network(
        self, name: str, options: Mapping[str, str], block: str, ipam: Mapping[str, Any] | None
    ) -> None:
        labels = {LABEL_STACK_BRIDGE: block, LABEL_NODE_ID: self._node_id, LABEL_NODE_STATE: self._state}
        create = methodcaller(
            "create_network", name, driver="bridge", options=options, ipam=ipam, labels=labels, check_duplicate=True
        )
        await self._engine.call(create, failing_is_final=True)


def build_bridge_options(name: str, networks: Iterable[Mapping[str, Any]]) -> dict[str, str]:
    """Return the driver options of the stack bridge `name`, given all networks of the engine.

    The device has a fixed name. Firewall rules for `swarm-*` then cover it, and the engine refuses a second network of the
    same name, which `check_duplicate` alone does not guarantee.
    """
    default = next((network.get("Options") or {} for network in networks if network["Name"] == "bridge"), {})
    device = f"{STACK_BRIDGE_PREFIX}{hashlib.sha256(name.encode()).hexdigest()}"[:DEVICE_NAME_LENGTH_MAX]
    return {key: default[key] for key in INHERITED_BRIDGE_OPTIONS if key in default} | {BRIDGE_NAME_OPTION: device}


def find_free_subnets(networks: Iterable[Mapping[str, Any]]) -> Iterator[tuple[str, str]]:
    """Yield (address block, subnet) for each free subnet in the address blocks that the stack bridges use. A subnet is
    free if it overlaps none of the engine's networks.
    """
    blocks: set[str] = set()
    used_subnets: list[str] = []
    for network in networks:
        blocks.add((network.get("Labels") or {}).get(LABEL_STACK_BRIDGE, ""))
        used_subnets += _list_ipv4_subnets(network)
    for block in sorted(blocks - {""}):
        yield from (
            pair
            for pair in _split_address_block(block)
            if not any(subnets_overlap(pair[1], other) for other in used_subnets)
        )


def _split_address_block(block: str) -> Iterator[tuple[str, str]]:
    return ((block, str(subnet)) for subnet in IPv4Network(block).subnets(new_prefix=SUBNET_PREFIX_LENGTH))


def _list_ipv4_subnets(network: Mapping[str, Any]) -> list[str]:
    subnets = [pool.get("Subnet") or "" for pool in (network.get("IPAM") or {}).get("Config") or ()]
    return [subnet for subnet in subnets if "." in subnet]
