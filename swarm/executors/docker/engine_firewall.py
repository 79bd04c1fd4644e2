"""Stands in for the Docker Engine's firewall rules after the host's ruleset was flushed. See `plan/networks/engine_rules.py`."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from operator import methodcaller
from typing import Any

import trio

from swarm.executors.base import ExecutorError
from swarm.executors.docker.cluster_networks.config import BRIDGE_NAME_OPTION, is_cluster_network
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.stack_bridges import LABEL_STACK_BRIDGE
from swarm.plan.networks.engine_rules import (
    STAND_IN_TABLE,
    TaskBridge,
    build_stand_in_rules,
    has_lost_rules,
    is_engine_table_whole,
    parse_masqueraded_bridges,
)
from swarm.plan.published_ports.marks import DOCKER_TABLE
from swarm.ports.network import netlink
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.tools import LinkError, run_tool
from swarm.ports.published_ports.other_firewalls import read_nat_rules
from swarm.ports.published_ports.table_watcher import NftTableWatcher

CHECK_INTERVAL_S = 5.0
"""Seconds between checks. A check costs one system call unless the host's rules have changed."""
CHECKS_PER_FULL_CHECK = 12
"""The number of checks after which the rules are read regardless, because legacy iptables does not report changes."""
FLUSH_SETTLE_S = 0.1
"""Seconds to wait after a flush, since new rules usually follow it."""
_MASQUERADE_OPTION = "com.docker.network.bridge.enable_ip_masquerade"
_GATEWAY_MODE_OPTION = "com.docker.network.bridge.gateway_mode_ipv4"

log = logging.getLogger("swarm.docker")


class EngineFirewall:
    """Keeps the stand-in table for exactly as long as the engine's own rules are missing."""

    def __init__(self, engine: Engine, links: NetworkDevices) -> None:
        self._engine = engine
        self._links = links
        self._has_seen_rules = False
        """True once the engine has been seen to masquerade a bridge."""
        self._installed = ""
        """The stand-in rules that this process has last installed."""

    @property
    def _is_engine_local(self) -> bool:
        return self._engine.address.startswith("unix:") and self._links.is_own_namespace

    async def remove(self) -> None:
        """Remove the stand-in table, if there is one. Call this only after `run_repair_loop` has ended."""
        if self._is_engine_local and netlink.has_table(STAND_IN_TABLE, netlink.NFPROTO_INET):
            try:
                await self._links.remove_rules(STAND_IN_TABLE)
                log.warning("the Docker Engine has lost its firewall rules; restart it to reconnect its containers")
            except LinkError as error:
                log.warning("cannot remove the nftables table %s: %s", STAND_IN_TABLE, error)

    async def run_repair_loop(self) -> None:
        """Check the engine's rules whenever the host's rules have changed, until canceled."""
        if not self._is_engine_local:
            return
        checked_generation, skipped = None, 0
        while True:
            with trio.move_on_after(CHECK_INTERVAL_S):
                await _wait_for_flush()
            generation, skipped = netlink.get_ruleset_generation(), skipped + 1
            if generation == checked_generation and skipped < CHECKS_PER_FULL_CHECK:
                continue
            try:
                if not self._links.describe_unavailability("nft"):
                    await self.repair()
                checked_generation, skipped = generation, 0
            except (ExecutorError, LinkError) as error:
                log.debug("cannot check the Docker Engine's firewall rules: %s", error)

    async def repair(self) -> None:
        """Install, update or remove the stand-in table. May raise `ExecutorError` or `LinkError`."""
        # Read in this order, so that a network that is being created or removed does not seem to have lost its rules.
        networks = await self._engine.call(methodcaller("networks", filters={"driver": "bridge"}), is_read=True)
        saved = None if await _has_nftables_rules() else await read_nat_rules()
        devices = await self._links.list_devices()
        bridges = [bridge for bridge in list_task_bridges(networks) if bridge.device in devices]
        masqueraded = parse_masqueraded_bridges(saved or "")
        self._has_seen_rules |= any(bridge.device in masqueraded for bridge in bridges)
        has_table = await self._links.has_table("inet", STAND_IN_TABLE)
        # An engine that was told to leave the firewall alone says so in the options of its default bridge.
        is_expected = self._has_seen_rules or any(_is_masqueraded_default_bridge(network) for network in networks)
        if saved is not None and (is_expected or has_table) and has_lost_rules(bridges, saved):
            rules = build_stand_in_rules(bridges)
            if not has_table:
                log.warning("the Docker Engine has lost its firewall rules; this node now masquerades its containers")
            if not has_table or rules != self._installed:
                await self._links.set_rules(STAND_IN_TABLE, rules)
                self._installed = rules
        elif has_table:
            await self._links.remove_rules(STAND_IN_TABLE)


def list_task_bridges(networks: Sequence[Mapping[str, Any]]) -> Iterator[TaskBridge]:
    """Yield the engine's networks on which tasks run, except those that it was told not to masquerade."""
    for network in networks:
        options = network.get("Options") or {}
        is_ours = is_cluster_network(network) or LABEL_STACK_BRIDGE in (network.get("Labels") or {})
        if (is_ours and _allows_masquerading(options)) or _is_masqueraded_default_bridge(network):
            for pool in (network.get("IPAM") or {}).get("Config") or ():
                if "." in (pool.get("Subnet") or "") and BRIDGE_NAME_OPTION in options:
                    yield TaskBridge(options[BRIDGE_NAME_OPTION], pool["Subnet"], bool(network.get("Internal")))


def _allows_masquerading(options: Mapping[str, str]) -> bool:
    is_off = options.get(_MASQUERADE_OPTION, "").lower() in ("false", "f", "0")
    return not is_off and options.get(_GATEWAY_MODE_OPTION) != "routed"


def _is_masqueraded_default_bridge(network: Mapping[str, Any]) -> bool:
    return bool(network["Name"] == "bridge" and (network.get("Options") or {}).get(_MASQUERADE_OPTION) == "true")


async def _has_nftables_rules() -> bool:
    """Return True if the engine uses nftables instead of iptables, and still has its rules there."""
    if not netlink.has_table(DOCKER_TABLE):
        return False
    return is_engine_table_whole(
        (await run_tool("nft", "list", "table", "ip", DOCKER_TABLE)).decode("utf-8", "replace")
    )


async def _wait_for_flush() -> None:
    with suppress(OSError), NftTableWatcher({"nat", DOCKER_TABLE, STAND_IN_TABLE}) as watcher:
        await watcher.wait_for_removal()
        await trio.sleep(FLUSH_SETTLE_S)
        return
    await trio.sleep_forever()  # notifications are unavailable, so rely on the caller's timeout
