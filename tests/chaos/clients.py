"""Provides clients that continuously write and read registers, recording each call as one JSON line, and an operator
that changes services.

A register is a value that the cluster stores: a node label, or an environment variable of a service without tasks.
Every update carries the version that it read, so a write is a read followed by a swap, retried until no other write
intervenes.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from attrs import evolve, field, frozen

from swarm.model.ids import NodeId, ServiceId
from swarm.model.specs import ContainerSpec, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.checks.linearizable import Operation, OperationKind, OperationResult
from swarm.testing.daemons import wait_until
from swarm.wire.client import LocalClient, NoDaemon
from swarm.wire.messages.control import GetNode, GetService, UpdateNode, UpdateService

CALL_S = 3.0
THINK_S = (0.005, 0.05)
TRIES_MAX = 50
NOT_DONE = {ErrorCode.OUT_OF_DATE, ErrorCode.NOT_LEADER}
"""The error codes that guarantee that the request had no effect and never will."""
UNKNOWN = {ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT}
"""The error codes that leave the outcome unknown, because the manager went away during the call. A crashed actor would
be a bug.
"""
NAME = "VALUE"


class Register(Protocol):
    """A stored value. `read` returns it together with the object that `swap` needs in order to replace exactly that value."""

    name: str

    def read(self, client: LocalClient) -> tuple[str | None, object]:
        """Return the value and the object that it was read from, with a linearizable read."""
        ...

    def swap(self, client: LocalClient, seen: object, value: str) -> None:
        """Replace the value, provided that the object is still at the version in `seen`."""
        ...


@frozen
class LabelRegister:
    """A register that is stored in a node label."""

    node_id: NodeId
    name: str

    def read(self, client: LocalClient) -> tuple[str | None, object]:
        """Read the label through the leader."""
        node = client.ask(GetNode(self.node_id), timeout_s=CALL_S).node
        return node.spec.labels.get(NAME), node

    def swap(self, client: LocalClient, seen: object, value: str) -> None:
        """Update the label, provided that the node is still at the version in `seen`."""
        spec = seen.spec  # type: ignore[attr-defined]
        new = evolve(spec, labels={**spec.labels, NAME: value})
        client.ask(UpdateNode(self.node_id, seen.version, new), timeout_s=CALL_S)  # type: ignore[attr-defined]


@frozen
class VariableRegister:
    """A register that is stored in the only environment variable of a service without tasks."""

    service_id: ServiceId
    name: str

    def read(self, client: LocalClient) -> tuple[str | None, object]:
        """Read the variable through the leader."""
        service = client.ask(GetService(self.service_id), timeout_s=CALL_S).service
        runtime = service.spec.task.runtime
        assert isinstance(runtime, ProcessSpec)
        return (runtime.env[0].partition("=")[2] if runtime.env else None), service

    def swap(self, client: LocalClient, seen: object, value: str) -> None:
        """Update the variable, provided that the service is still at the version in `seen`."""
        spec = seen.spec  # type: ignore[attr-defined]
        runtime = evolve(spec.task.runtime, env=(f"{NAME}={value}",))
        new = evolve(spec, task=evolve(spec.task, runtime=runtime))
        request = UpdateService(self.service_id, seen.version, new)  # type: ignore[attr-defined]
        client.ask(request, timeout_s=CALL_S)


def make_idle_spec(name: str) -> ServiceSpec:
    """Return the spec of a service that backs a `VariableRegister`."""
    return ServiceSpec(name, TaskSpec(ProcessSpec(("true",))), Replicated(0))


class History:
    """A thread-safe record of operations in the order of their completion, which is also written to a file."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.operations: list[Operation] = []
        self._file = path.open("w")
        self._lock = threading.Lock()

    def add(self, operation: Operation) -> None:
        """Record a completed operation."""
        with self._lock:
            self.operations.append(operation)
            self._file.write(operation.to_line() + "\n")

    def close(self) -> None:
        """Close the history file."""
        self._file.close()

    def counts(self) -> Counter[str]:
        """Return the number of operations by kind and result."""
        return Counter(f"{one.kind} {one.result}" for one in self.operations)


@frozen
class SharedClientState:
    """The state that all client threads share."""

    history: History
    stop: threading.Event = field(factory=threading.Event)
    surprises: list[str] = field(factory=list)
    """The replies that no injected fault explains."""
    refusals: Counter[str] = field(factory=Counter)


class Client(threading.Thread):
    """A client thread that talks to one manager over one connection at a time."""

    def __init__(self, name: str, socket: str, registers: list[Register], seed: int, shared: SharedClientState) -> None:
        super().__init__(name=name, daemon=True)
        self._client = LocalClient(socket)
        self._registers = registers
        self._random = random.Random(f"{seed} {name}")
        self._shared = shared
        self._count = 0

    def run(self) -> None:
        """Perform random reads, writes and swaps until the stop event is set."""
        try:
            while not self._shared.stop.is_set():
                register = self._random.choice(self._registers)
                choice = self._random.random()
                if choice < 0.5:
                    self.read(register)
                elif choice < 0.75:
                    self.write(register)
                else:
                    self.swap(register)
                time.sleep(self._random.uniform(*THINK_S))
        except Exception as bug:
            self._shared.surprises.append(f"{self.name}: {bug!r}")
            raise
        finally:
            self._client.close()

    def read(self, register: Register) -> tuple[str | None, object] | None:
        """Read a register and return its value and source object, or None if the read failed."""
        found: list[tuple[str | None, object]] = []
        start = time.monotonic()
        result = self._call(lambda: found.append(register.read(self._client)))
        if result is not OperationResult.OK:
            return None
        self._record(register, OperationKind.READ, found[0][0], start, result)
        return found[0]

    def read_all(self) -> None:
        """Read every register, retrying until each read succeeds, since a busy machine may cause an election in the
        meantime.
        """
        with self._client:
            for register in self._registers:
                wait_until(lambda it=register: self.read(it) is not None, f"{self.name} reads {register.name}")  # type: ignore[misc]

    def swap(self, register: Register) -> None:
        """Read a register, then compare-and-swap it."""
        seen = self.read(register)
        if seen is None:
            return
        value, start = self._value(), time.monotonic()
        result = self._call(lambda: register.swap(self._client, seen[1], value))
        self._record(register, OperationKind.SWAP, value, start, result, seen[0])

    def write(self, register: Register) -> None:
        """Overwrite a register's value, retrying if another write intervenes."""
        value, start, result = self._value(), time.monotonic(), OperationResult.FAIL

        def replace() -> None:
            register.swap(self._client, register.read(self._client)[1], value)

        for _ in range(TRIES_MAX):
            result = self._call(replace)
            if result is not OperationResult.FAIL or self._shared.stop.is_set():
                break
        self._record(register, OperationKind.WRITE, value, start, result)

    def _value(self) -> str:
        self._count += 1
        return f"{self.name}.{self._count}"

    def _call(self, act: Callable[[], object]) -> OperationResult:
        try:
            act()
        except NoDaemon:
            time.sleep(0.1)
            return OperationResult.FAIL
        except SwarmError as error:
            self._shared.refusals[error.code.value] += 1
            if error.code in NOT_DONE:
                return OperationResult.FAIL
            if error.code not in UNKNOWN:
                self._shared.surprises.append(f"{self.name}: {error!r}")
            return OperationResult.UNKNOWN
        return OperationResult.OK

    def _record(
        self,
        register: Register,
        kind: OperationKind,
        value: str | None,
        start: float,
        result: OperationResult,
        expected: str | None = None,
    ) -> None:
        end = time.monotonic()
        self._shared.history.add(Operation(self.name, register.name, kind, value, start, end, result, expected))


class Operator(threading.Thread):
    """An operator thread that scales a service and changes its tasks through a random manager."""

    def __init__(
        self, sockets: list[str], service: str, replicas_max: int, seed: int, shared: SharedClientState
    ) -> None:
        super().__init__(name=f"operator of {service}", daemon=True)
        self._sockets = sockets
        self.service = service
        self._replicas_max = replicas_max
        self._random = random.Random(f"{seed} {service}")
        self._shared = shared
        self.changes = 0

    def run(self) -> None:
        """Make random changes until the stop event is set."""
        while not self._shared.stop.wait(self._random.uniform(0.5, 2.0)):
            if self._random.random() < 0.7:
                self._change(lambda spec: evolve(spec, mode=Replicated(self._random.randint(1, self._replicas_max))))
            else:
                self.change_tasks()

    def change_tasks(self) -> bool:
        """Change the service's environment so that every task must be replaced. Return True if the update was acknowledged."""
        return self._change(self._with_other_tasks)

    def _change(self, changed: Callable[[ServiceSpec], ServiceSpec]) -> bool:
        with suppress(SwarmError), LocalClient(self._random.choice(self._sockets)) as client:
            service = client.ask(GetService(self.service), timeout_s=CALL_S).service
            client.ask(UpdateService(service.id, service.version, changed(service.spec)), timeout_s=CALL_S)
            self.changes += 1
            return True
        return False

    def _with_other_tasks(self, spec: ServiceSpec) -> ServiceSpec:
        runtime = spec.task.runtime
        assert isinstance(runtime, ProcessSpec | ContainerSpec)
        changed = evolve(runtime, env=(f"ROUND={self._random.getrandbits(32)}",))
        return evolve(spec, task=evolve(spec.task, runtime=changed))
