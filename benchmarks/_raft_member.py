"""Runs three Raft members as separate processes, with a dictionary as the state machine instead of the store.

Each member runs this module. It has only the components that a manager's daemon puts around its Raft member: links,
router and membership.
"""

from __future__ import annotations

import contextlib
import gc
import os
import pickle
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import attrs
import msgpack
import trio
from attrs import frozen

from swarm.actors.node.daemon import GC_THRESHOLDS, THREAD_SWITCH_INTERVAL_S
from swarm.actors.raft.member import RaftMember
from swarm.actors.raft.membership import MembershipActor
from swarm.actors.raft.messages import ApplyEntries, AttachStore, GetRaftStatus, InstallSnapshot, Propose, TakeSnapshot
from swarm.actors.raft.messages import SnapshotTaken as Taken
from swarm.actors.raft.start import MemberStartOptions
from swarm.ca import certificates as ca
from swarm.ca.credentials import Credentials
from swarm.ca.identity import Peer, PeerRole
from swarm.model.features import VERSION
from swarm.model.ids import NodeId, RaftId
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.free_ports import free_port
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.raft.config import SNAPSHOT_CHUNK_BYTES
from swarm.runtime.actor import Actor, handles
from swarm.runtime.cell import Call
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Request
from swarm.runtime.ref import LOCAL_CALLER
from swarm.runtime.scope import open_scope
from swarm.runtime.supervise import Restart
from swarm.runtime.turn import Later, Turn
from swarm.wire.messages.raft import JoinRaft, JoinRaftResult, RaftPeer
from swarm.wire.registry import MANAGERS, At, wire_message
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import open_links
from swarm.wire.routing.router import open_router
from swarm.wire.websocket.net import open_net

CLUSTER = "bench"
NUMBER_BYTES = 8
DATA_KEY_BYTES = 32
ASK_S = 30.0


@wire_message("bench.put", to="bench", at=At.MANAGER, roles=MANAGERS)
@frozen
class Put(Request[int]):
    """A request to store a value. The reply is its log index, sent once this member has applied the entry."""

    key: bytes
    value: bytes


class DictStateMachine(Actor):
    """An actor that applies the log to a dictionary, in place of the store."""

    mailbox_capacity = 8192

    def __init__(self, raft: LocalRef) -> None:
        self._raft = raft
        self._values: dict[bytes, bytes] = {}
        self._waiting: dict[bytes, Later[int]] = {}
        self._life = os.urandom(NUMBER_BYTES)
        self._count = 0
        self._index = 0

    async def on_start(self) -> None:
        """Subscribe to committed entries."""
        await self._raft.tell(AttachStore(self.ref))

    @handles(Put)
    def put(self, request: Put, turn: Turn[int]) -> int:
        """Propose the value to the Raft log, and defer the reply until it is applied."""
        self._count += 1
        number = self._life + self._count.to_bytes(NUMBER_BYTES, "big")
        self._waiting[number] = later = turn.defer()

        def done(call: Call[int]) -> None:
            if call.error is not None:
                self._waiting.pop(number, None)
                later.fail(call.error)

        propose = Propose(number + request.key + request.value)
        self._raft.deliver(propose, caller=LOCAL_CALLER, deadline=turn.deadline, chain=(), on_done=done)
        return 0

    @handles(ApplyEntries)
    def apply(self, message: ApplyEntries, turn: Turn[None]) -> None:
        """Store the committed values, and reply to the requests that proposed them on this member."""
        for entry in message.entries:
            data = entry.data
            self._values[data[16:32]] = data[32:]
            later = self._waiting.pop(data[:16], None)
            if later is not None:
                later.answer(entry.index)
        self._index = message.through

    @handles(InstallSnapshot)
    def install(self, message: InstallSnapshot, turn: Turn[None]) -> None:
        """Replace all values with those of a snapshot."""
        self._values = msgpack.unpackb(b"".join(message.chunks))
        self._index = message.index

    @handles(TakeSnapshot)
    def snapshot(self, request: TakeSnapshot, turn: Turn[Taken]) -> Taken:
        """Return a snapshot of all values."""
        data = msgpack.packb(self._values)
        size = SNAPSHOT_CHUNK_BYTES
        return Taken(self._index, tuple(data[start : start + size] for start in range(0, len(data), size)))


# --- a member --------------------------------------------------------------------------------------------------------
@attrs.define
class MemberProcess:
    """The parent's handle on a member process, with the settings that are passed to that process."""

    name: str
    credentials: Credentials
    address: str
    directory: str
    data_key: bytes
    join: str = ""
    """The address of the member to join through. Empty for the first member and for a member that already has a log."""
    raft_id: int = 1
    applied: int = 0
    """The log index that the member must apply before it reports that it is ready."""
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the process without waiting for it."""
        told = (self.name, self.credentials, self.address, self.directory, self.data_key, self.join, self.raft_id)
        command = [sys.executable, "-m", "benchmarks._raft_member"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.process.stdin is not None
        self.process.stdin.write(pickle.dumps((*told, self.applied)))
        self.process.stdin.close()

    @property
    def pid(self) -> int:
        """The process's ID."""
        assert self.process is not None
        return self.process.pid

    def wait_up(self) -> None:
        """Wait until the member is about to open its log."""
        assert self.process is not None
        assert self.process.stdout is not None
        self.process.stdout.readline()

    def wait(self) -> None:
        """Wait until the member is a voter and has applied index `applied`. Call `wait_up` first."""
        assert self.process is not None
        assert self.process.stdout is not None
        self.raft_id = int(self.process.stdout.readline())

    def kill(self) -> None:
        """Kill the process with SIGKILL and wait for it to exit."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()


async def run_member(
    name: str, own: Credentials, address: str, directory: str, data_key: bytes, join: str, raft_id: int, applied: int
) -> None:
    """Run one member forever. Print a line before opening the log, and the Raft ID once the member is a voter and has
    caught up.
    """
    entropy = SystemEntropy()

    async def no_leader() -> Link:
        raise AssertionError("all are asked directly")

    async with (
        open_net(own) as net,
        open_router(entropy) as router,
        open_links(net, router, clock=SystemClock(), entropy=entropy, node_id=lambda: name) as links,
        net.listen(address) as listener,
        open_scope("bench") as scope,
        trio.open_nursery() as nursery,
    ):
        router.me = Peer(PeerRole.MANAGER, name, CLUSTER)
        router.enter_manager_role(lambda: True, no_leader)

        async def accept() -> None:
            while True:
                nursery.start_soon(links.accept, await listener.accept())

        nursery.start_soon(accept)
        me = RaftPeer(RaftId(raft_id), NodeId(name), address)
        begin = MemberStartOptions(me, found=not join and not applied)
        if join:
            link = await links.get_or_dial(join, timeout_s=ASK_S)
            joined: JoinRaftResult = await link.ref("membership").ask(
                JoinRaft(address, version=VERSION), timeout_s=ASK_S
            )
            begin = MemberStartOptions(RaftPeer(joined.raft_id, me.node_id, address), members=joined.members)
        print("up", flush=True)
        disk = SqliteLogStore(Path(directory), data_key, entropy)
        raft = await scope.start("raft", lambda: RaftMember(begin, disk, links, entropy), restart=Restart.NEVER)
        values = await scope.start("bench", lambda: DictStateMachine(raft))
        members = await scope.start("membership", lambda: MembershipActor(raft, links, entropy))
        for actor, ref in (("raft", raft), ("bench", values), ("membership", members)):
            router.register(actor, ref)
        await _wait_until_ready(raft, begin.me.raft_id, applied)
        gc.collect()
        gc.freeze()
        print(begin.me.raft_id, flush=True)
        await trio.sleep_forever()


async def _wait_until_ready(raft: LocalRef, raft_id: RaftId, applied: int) -> None:
    while True:
        view = await raft.ask(GetRaftStatus(), timeout_s=ASK_S)
        voters = [member.raft_id for member in view.members if not member.learner]
        if view.leader is not None and raft_id in voters and not view.pending_change and view.applied_index >= applied:
            return
        await trio.sleep(0.05)


# --- the parent's side -----------------------------------------------------------------------------------------------
@contextlib.contextmanager
def members(directory: Path) -> Iterator[tuple[list[MemberProcess], Credentials]]:
    """Start three member processes, the first of which is the leader. Yield them and credentials for a client."""
    *issued, client = credentials("m1", "m2", "m3", "client")
    addresses = [f"127.0.0.1:{free_port()}" for _ in issued]
    started: list[MemberProcess] = []
    try:
        for number, (own, address) in enumerate(zip(issued, addresses, strict=True), 1):
            name = f"m{number}"
            key = os.urandom(DATA_KEY_BYTES)
            one = MemberProcess(name, own, address, str(directory / name), key, addresses[0] if number > 1 else "")
            started.append(one)
            one.start()
            one.wait_up()
            one.wait()
        yield started, client
    finally:
        for one in started:
            one.kill()


def credentials(*names: str) -> list[Credentials]:
    """Issue credentials for the named managers of one throwaway cluster."""
    entropy, now = SystemEntropy(), SystemClock().now()
    root_key = ca.generate_key(entropy.bytes(ca.KEY_RANDOM_BYTES))
    root = ca.create_root_certificate(root_key, entropy.bytes(ca.SERIAL_RANDOM_BYTES), now)
    authority = ca.CertificateAuthority(root, root_key)

    def issue(name: str) -> Credentials:
        key = ca.generate_key(entropy.bytes(ca.KEY_RANDOM_BYTES))
        certificate = authority.issue(
            ca.create_csr(key),
            node_id=name,
            cluster_id=CLUSTER,
            role=PeerRole.MANAGER,
            expiry_s=3600.0,
            serial=entropy.bytes(ca.SERIAL_RANDOM_BYTES),
            now=now,
        )
        return Credentials(certificate, key, root)

    return [issue(name) for name in names]


def main() -> None:
    """Run the member whose settings are on standard input."""
    gc.set_threshold(*GC_THRESHOLDS)
    sys.setswitchinterval(THREAD_SWITCH_INTERVAL_S)
    with contextlib.suppress(KeyboardInterrupt):
        trio.run(run_member, *pickle.load(sys.stdin.buffer))


if __name__ == "__main__":
    main()
