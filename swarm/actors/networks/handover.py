"""Implements the daemon's DNS server, which takes over from the interim resolver and leaves its work to the next one.

The daemon answers queries itself. It also keeps a holder process (`ports/system/dns_handover.py`) supplied with the
gateways' sockets and a journal of the name table, because a crash leaves no time to hand anything over.
"""

from __future__ import annotations

import logging
import socket
from pathlib import Path

import trio

from swarm.actors.networks.journal import ResolverSettings, decode_journal, encode_journal, encode_update
from swarm.actors.networks.messages import FindDnsClient
from swarm.actors.networks.resolver import Resolver
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.codec.plain import CodecError
from swarm.plan.networks.names import NameTable, NameTableUpdate
from swarm.ports.entropy import Entropy
from swarm.ports.network.dns_net import DNS_PORT, DnsListenError, GatewaySockets, SystemDnsNet
from swarm.ports.system.dns_handover import (
    MemoryJournal,
    ResolverResources,
    SocketHolder,
    connect_to_interim_resolver,
    receive_resources,
    remove_handover_socket,
    stop_interim_resolver,
)

TAKE_OVER_TIMEOUT_S = 30.0
"""Seconds to wait for the interim resolver's sockets. After a crash on a slow host, that process may still be starting."""
HAND_OVER_TIMEOUT_S = 5.0
"""Seconds for which a stopping daemon keeps answering while the interim resolver starts."""
HOLDER_CHECK_INTERVAL_S = 1.0
"""Seconds between pings to the `SocketHolder`, which starts the interim resolver if the pings stop."""
JOURNAL_SLACK_BYTES = 1 << 16
"""The journal is rewritten when it exceeds twice its initial size by this much."""

log = logging.getLogger("swarm.networks")


class HandoverNameServer:
    """A `NameServer` that implements `OutlivesDaemon`. A gateway's sockets stay open while its network is in the table."""

    def __init__(self, state_dir: Path, settings: ResolverSettings, entropy: Entropy, port: int = DNS_PORT) -> None:
        self._state_dir = state_dir
        self._settings = settings
        self._net = SystemDnsNet(port, open_gateway=lambda address: self._keep_gateway(address).duplicate())
        self._resolver = Resolver(self._net, entropy, forwards=settings.forwards)
        self._table = NameTable()
        self._gateways: dict[str, GatewaySockets] = {}
        self._holder: SocketHolder | None = None
        self._journal: MemoryJournal | None = None
        """The journal that `_holder` has open."""
        self._journal_bytes_max = 0
        self._predecessor: socket.socket | None = None
        """The connection to the interim resolver that preceded this daemon. It stays open until the table changes, so that
        both processes answer while the daemon is busy starting.
        """
        self._logged_problem = ""

    async def serve(self, network: NodeNetwork, names: NameTable, find_client: FindDnsClient | None) -> None:
        await self._resolver.serve(network, names, find_client)

    async def take_over(self, table: NameTable) -> bool:
        await self.hand_over()  # This does nothing unless the agent has crashed and is starting again.
        inherited = await self._receive_table()
        if inherited is not None:
            for state in tuple(table.all()):
                table.remove_network(state.place.name)
            for update in inherited.to_updates():
                table.apply_update(update)
        self._table, table.on_update = table, self._record_update
        self._close_unused_gateways()
        self._replace_holder()
        return inherited is not None

    async def _receive_table(self) -> NameTable | None:
        """Adopt the interim resolver's sockets, and return its table. Return None if there is no usable table."""
        self._predecessor = connect_to_interim_resolver(self._state_dir)
        if self._predecessor is None:
            return None
        try:
            with trio.fail_after(TAKE_OVER_TIMEOUT_S):
                resources = await receive_resources(self._predecessor)
            self._gateways = {gateway.address: gateway for gateway in resources.gateways}
            try:
                settings, table = decode_journal(resources.journal.iter_records())
            finally:
                resources.journal.close()
            if settings.node_id == self._settings.node_id:
                return table
        except (OSError, CodecError, trio.TooSlowError) as error:
            log.warning(
                "cannot take over from the interim DNS resolver, so it is stopped: %s", str(error) or "no reply"
            )
        self._dismiss_predecessor()
        with trio.move_on_after(HAND_OVER_TIMEOUT_S):
            await stop_interim_resolver(self._state_dir)
        return None

    def claim_gateway(self, address: str) -> bool:
        try:
            self._keep_gateway(address)
        except DnsListenError:
            return False
        return True

    async def run(self) -> None:
        while True:
            await trio.sleep(HOLDER_CHECK_INTERVAL_S)
            if self._gateways and not (self._holder is not None and self._holder.ping()):
                self._replace_holder()

    async def hand_over(self) -> None:
        holder, gateways = self._holder, self._gateways
        self._holder, self._gateways, self._table.on_update = None, {}, None
        self._table = NameTable()
        self._close_journal()
        for gateway in gateways.values():
            gateway.close()  # `serve` uses duplicates
        try:
            if holder is not None:
                with trio.move_on_after(HAND_OVER_TIMEOUT_S):
                    await holder.start_interim_resolver()
        finally:
            self._dismiss_predecessor()
        await self._net.drain()

    def _keep_gateway(self, address: str) -> GatewaySockets:
        """Return the gateway's sockets, binding them if necessary. Raises `DnsListenError`."""
        if address not in self._gateways:
            if address not in self._list_used_addresses():
                raise DnsListenError(f"{address} is no longer a gateway of this node")
            self._gateways[address] = GatewaySockets.bind(address, self._net.port)
            self._replace_holder()
        return self._gateways[address]

    def _list_used_addresses(self) -> set[str]:
        return {state.place.gateway for state in self._table.all()}

    def _close_unused_gateways(self) -> bool:
        """Close the sockets of the networks that have left the table. Return True if there were any."""
        unused = self._gateways.keys() - self._list_used_addresses()
        for address in unused:
            self._gateways.pop(address).close()
        return bool(unused)

    def _record_update(self, update: NameTableUpdate) -> None:
        """Append an update to the journal, before the node confirms it to the leader."""
        if update.served_vips is None:
            self._dismiss_predecessor()
        may_free_gateway = bool(update.removed) or (update.change is not None and update.change.place is not None)
        if may_free_gateway and self._close_unused_gateways():
            self._replace_holder()
        elif self._journal is not None:
            try:
                self._journal.append(encode_update(update))
                is_usable = self._journal.size_bytes <= self._journal_bytes_max
            except OSError:
                is_usable = False
            if not is_usable or (self._holder is not None and self._holder.may_have_timed_out):
                self._replace_holder()

    def _replace_holder(self) -> None:
        """Start a holder with the current sockets and a new journal, unless there are no sockets."""
        # The old holder ends first. Otherwise a crash at this point would leave two interim resolvers.
        if self._holder is not None:
            self._holder.dismiss()
            self._holder = None
        self._close_journal()
        if not self._gateways:
            remove_handover_socket(self._state_dir)
            return
        try:
            self._journal = journal = MemoryJournal()
            for record in encode_journal(self._settings, self._table):
                journal.append(record)
            self._journal_bytes_max = 2 * journal.size_bytes + JOURNAL_SLACK_BYTES
            self._holder = SocketHolder(self._state_dir, ResolverResources(journal, list(self._gateways.values())))
            self._logged_problem = ""
        except OSError as error:  # `run` tries again
            self._close_journal()
            if str(error) != self._logged_problem:
                self._logged_problem = str(error)
                log.warning("containers would resolve no names while this daemon is stopped: %s", error)

    def _close_journal(self) -> None:
        if self._journal is not None:
            self._journal.close()
            self._journal = None

    def _dismiss_predecessor(self) -> None:
        if self._predecessor is not None:
            self._predecessor.close()
            self._predecessor = None
