"""A cluster of fake servers for `swarm cluster upgrade`, on a virtual clock.

The fakes answer as the real `swarm` command does, and record a violation whenever a step does something unsafe: a
restart that costs the quorum, two nodes away at once, a program that meets a state that it cannot read, or a short
failover delay while a daemon restarts.
"""

from __future__ import annotations

import json
from functools import partial

import trio
import trio.testing
from attrs import define, field

from swarm.commands.servers import machines, members, program, rolling, session, unlocking, upgrade, upgrade_steps
from swarm.commands.servers.session import Step
from swarm.model.states import Role
from swarm.plan.servers.facts import LocalNode, ServerFacts
from swarm.plan.servers.program import Installation, Program, ProgramKind
from swarm.ports.ssh import Result, ShellError, ShellFailure

START_S = 4.0
KEY = "SWMKEY-1-secret"


def make_program(digest: str, protocol: int, can_hold: bool = True) -> Program:
    return Program(ProgramKind.DEBIAN_PACKAGE, digest, "0.2.0", protocol, "x86_64", can_hold)


OLD, NEW, NEWER = make_program("old", 12, can_hold=False), make_program("new", 13), make_program("newer", 14)


@define(eq=False)
class Machine:
    name: str
    program: Program = OLD
    previous: Program | None = None
    staged: Program | None = None
    is_unfinished: bool = False
    files: dict[str, str] = field(factory=dict)
    protocol: int = 12
    """The protocol version that the daemon advertises."""
    stored: int = 12
    """The newest protocol version whose data may be in the state directory."""
    ready_at: float = 0.0
    is_locked: bool = False
    is_stopped: bool = False
    is_off: bool = False
    cluster_id: str = "c1"
    labels: dict[str, str] = field(factory=dict)

    @property
    def is_manager(self) -> bool:
        return self.name.startswith("m")

    @property
    def hold(self) -> int:
        return int(self.files.get(upgrade_steps.HOLD_PATH, 0))


class FakeCluster:
    """Machines whose names begin with `m` are managers."""

    def __init__(self, monkeypatch, names: str = "m1 m2 m3 w1", *, has_autolock: bool = False) -> None:
        self.machines = {name: Machine(name) for name in names.split()}
        self.node_names = list(self.machines)
        self.has_autolock = has_autolock
        self.now = 0.0
        self.crashing: set[str] = set()
        """The digests of the programs whose daemon stops soon after it has started."""
        self.restarts: list[str] = []
        self.restart_times: list[float] = []
        self.changes: list[tuple[str, str]] = []
        self.violations: list[str] = []
        self.list_services = lambda: [make_service("web", sum(map(self.is_up, self.nodes)), len(self.nodes))]
        self.list_tasks = list
        self.list_volumes = list
        self.answers: dict[str, object] = {}
        """The output of further `swarm` commands."""
        self.replace_after_s: float | None = None
        self.accepts_updates = True
        self.has_release = lambda: False
        self.has_restic = lambda name: False
        self.before_step = lambda: None
        self.leader_name = "m1"
        self._changes_left = -1
        self._scope = trio.CancelScope()
        monkeypatch.setattr(session, "SshShell", lambda destination, *_: _Shell(self, self.machines[destination.host]))
        monkeypatch.setattr(members, "survey_servers", self._survey)
        monkeypatch.setattr(program, "read_installation", self._read_installation)
        for name in ("stage", "finish", "discard_previous"):
            monkeypatch.setattr(program, name, partial(self._run_program_function, name))

    @property
    def nodes(self) -> list[Machine]:
        return [self.machines[name] for name in self.node_names]

    @property
    def managers(self) -> list[Machine]:
        return [machine for machine in self.nodes if machine.is_manager]

    def is_answering(self, machine: Machine) -> bool:
        return not (machine.is_off or machine.is_stopped or machine.program.digest in self.crashing)

    def is_up(self, machine: Machine) -> bool:
        return self.is_answering(machine) and not machine.is_locked and self.now >= machine.ready_at

    def find_leader(self) -> str:
        up = [machine.name for machine in self.managers if self.is_up(machine)]
        if 2 * len(up) <= len(self.managers):
            return ""
        if self.leader_name not in up:
            self.leader_name = up[0]
        return self.leader_name

    def run(self, command: str, program: Program = NEW, *, kill_after: int = -1, servers=None, **flags):
        """Run a command. Return its outcome, or None if it was killed after `kill_after` changes."""
        options = upgrade.UpgradeOptions(tuple(self.node_names if servers is None else servers), **flags)
        work = {
            "upgrade": partial(upgrade.run_upgrade, options, program),
            "undo": partial(upgrade.run_undo, options),
            "finalize": partial(upgrade.run_finalize, options, False),
        }[command]

        async def main():
            self._began_at = self.now - trio.current_time()
            with trio.CancelScope() as self._scope:
                return await work()

        self._changes_left = kill_after
        return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))

    async def _survey(self, servers):
        def describe(it: Machine) -> LocalNode:
            return LocalNode(f"id-{it.name}", it.cluster_id, it.name, Role.MANAGER if it.is_manager else Role.WORKER)

        return [ServerFacts(str(it), node=describe(self.machines[it.destination.host])) for it in servers]

    async def _read_installation(self, server) -> Installation:
        await trio.lowlevel.checkpoint()
        it = self.machines[server.destination.host]
        previous, staged = (other.digest if other else "" for other in (it.previous, it.staged))
        is_running = self.is_answering(it)
        return Installation(
            "/usr/lib/swarm", it.program.digest, previous, staged, it.is_unfinished, True, is_running, is_running
        )

    async def _run_program_function(self, name: str, server, argument=None) -> None:
        self._staging = argument if name == "stage" else getattr(self, "_staging", None)
        await server.run(Step(name, name))

    def execute(self, machine: Machine, script: str, arguments, stdin: bytes) -> Result:
        self.now = self._began_at + trio.current_time()
        self.before_step()
        assert not any(KEY in text for text in (script, *arguments))
        if machine.is_off:
            raise ShellError(ShellFailure.LOGIN, "No route to host")
        if script == members.SWARM.script:
            is_update = arguments[1:2] == ("update",)
            return self._update(machine, *arguments) if is_update else self._answer(machine, " ".join(arguments))
        if script == upgrade_steps.READ_TRACES.script:
            traces = zip(("hold", "marked", "undone", "progress"), map(machine.files.get, arguments), strict=True)
            return Result(0, "".join(f"{name}={value}\n" for name, value in traces if value is not None))
        if script == machines.PROBE.script:
            return Result(0, str(int(self.now)))
        if script == rolling.FIND_RESTIC.script:
            assert machine.program is OLD, "a newer daemon reports its own work"
            return Result(0 if self.has_restic(machine.name) else 1)
        if script != session.LOG_IN.script:
            self._record_change(machine, self._change(machine, script, arguments, stdin.decode().strip()))
        return Result(0)

    def _record_change(self, machine: Machine, change: str) -> None:
        self.changes.append((machine.name, change))
        self._changes_left -= 1
        if self._changes_left == 0:
            self._scope.cancel()

    def _update(self, machine: Machine, kind: str, _: str, *arguments: str) -> Result:
        if not (self.accepts_updates and self.find_leader() and self.is_up(machine)):
            return Result(4)
        flag, _, value = arguments[-1].partition("=")
        if kind == "cluster":
            self.replace_after_s = None if value == "default" else float(value.removesuffix("s"))
            if self._has_short_delay() and any(self.now < node.ready_at for node in self.nodes):
                self.violations.append("the failover delay was restored during a restart")
        elif flag == "--label-add":
            self.machines[arguments[0].removeprefix("id-")].labels.update([value.split("=")])
        else:
            del self.machines[arguments[0].removeprefix("id-")].labels[value]
        self._record_change(machine, f"update {kind}")
        return Result(0)

    def _has_short_delay(self) -> bool:
        return (self.replace_after_s or 0) < upgrade_steps.ACTIVATE.timeout_s

    def _change(self, it: Machine, script: str, arguments, key: str) -> str:
        steps = upgrade_steps
        if script in ("stage", "finish", "discard_previous"):
            it.is_unfinished = False
            if script == "stage":
                it.staged = None if self._staging == it.program else self._staging
            elif script == "discard_previous":
                it.previous = it.staged = None
            return script
        if script in (steps.WRITE_HOLD.script, steps.BACK_UP.script):
            it.files[arguments[0]] = arguments[1] if arguments[1:] else key
            return f"write {arguments[0]}"
        if script == steps.REMOVE_HOLD.script:
            it.files.pop(arguments[0], None)
            return f"remove {arguments[0]}"
        if script == unlocking.UNLOCK.script:
            it.is_locked = key != KEY
            return "unlock"
        assert script in (steps.ACTIVATE.script, steps.REVERT.script, steps.RESTART.script)
        self._check_absence(it)
        # A reboot is not checked here, because its label protects the data instead.
        if self.is_up(it) and self.find_leader() and self._has_short_delay() and self.accepts_updates:
            self.violations.append(f"a slow restart of {it.name} would have replaced its tasks")
        if script == steps.ACTIVATE.script and it.staged:
            it.previous, it.program, it.staged, it.is_unfinished = it.previous or it.program, it.staged, None, True
        elif script == steps.REVERT.script and it.previous:
            it.program, it.previous, it.staged, it.is_unfinished = it.previous, None, None, True
        self.start(it, key)
        return "restart"

    def _check_absence(self, machine: Machine) -> None:
        if not self.is_up(machine) or not self.find_leader():
            return
        others = [other for other in self.managers if other is not machine and self.is_up(other)]
        if machine.is_manager and len(self.managers) > 2 and 2 * len(others) <= len(self.managers):
            self.violations.append(f"restarting {machine.name} cost the quorum")
        if any(self.is_answering(other) and not self.is_up(other) for other in self.nodes):
            self.violations.append(f"{machine.name} restarted before another node had returned")

    def start(self, machine: Machine, key: str = "") -> None:
        self.restarts.append(machine.name)
        self.restart_times.append(self.now)
        if machine.program.protocol < machine.stored:
            self.violations.append(f"{machine.name} cannot read its state")
        hold = machine.hold if machine.program.can_hold else 0
        machine.protocol = min(machine.program.protocol, hold or 99)
        machine.stored = max(machine.stored, machine.protocol)
        machine.is_stopped, machine.ready_at = False, self.now + START_S
        machine.is_locked = self.has_autolock and machine.is_manager and key != KEY

    def _answer(self, machine: Machine, command: str) -> Result:
        if not self.is_answering(machine):
            return Result(4)
        if command == "status":
            return Result(5 * machine.is_locked, json.dumps(self._describe_status(machine)))
        if machine.is_locked:
            return Result(5)
        if command == "unlock-key":
            return Result(0, json.dumps({"key": KEY})) if self.has_autolock else Result(1)
        if not self.find_leader() or not self.is_up(machine):
            return Result(4)
        answers = {
            "node ls": lambda: [self._describe_node(node) for node in self.nodes],
            "svc ls": self.list_services,
            "task ls": self.list_tasks,
            "cluster inspect": lambda: {"settings": {"replace_after_s": self.replace_after_s}},
            "volume ls": self.list_volumes,
            "stack ls": lambda: [{"name": "shop"}],
            "stack history shop": lambda: [{"result": "running" if self.has_release() else "succeeded"}],
        }
        return Result(0, json.dumps(answers[command]() if command in answers else self.answers[command]))

    def _describe_status(self, it: Machine) -> dict:
        leader = self.find_leader() if self.is_up(it) else ""
        versions = {"protocol_version": it.protocol, "program_protocol_version": it.program.protocol}
        return {
            "node_id": f"id-{it.name}",
            "cluster_id": it.cluster_id,
            "role": "manager" if it.is_manager else "worker",
            "state": "ready" if leader else "waiting for a leader",
            "is_locked": it.is_locked,
            "leader": leader if it.is_manager else "",
            "has_lost": False,
            "applied_index": 7,
            "members": [],
            "pid": 1,
            "version": it.program.version,
            **({} if it.program is OLD else {"backup_operations": ["prune"] if self.has_restic(it.name) else []}),
            **(versions if it.program.can_hold else {}),
        }

    def _describe_node(self, it: Machine) -> dict:
        node = {
            "id": f"id-{it.name}",
            "role": "manager" if it.is_manager else "worker",
            "description": {"hostname": it.name, "version": it.protocol},
            "status": {"state": "ready" if self.is_up(it) else "disconnected"},
            "spec": {"availability": "active", "labels": it.labels},
        }
        reachable = self.is_up(it) if it.is_manager else None
        return {
            "node": node,
            "leader": it.name == self.leader_name,
            "reachable": reachable,
            "applied_index": 7,
            "lag": 0,
        }


def make_service(name: str, running: int, desired: int) -> dict:
    service = {"id": name, "spec": {"name": name, "mode": {"type": "replicated"}}, "update_status": None}
    return {"service": service, "running": running, "desired": desired, "completed": 0, "keeps_failing": False}


@define
class _Shell:
    cluster: FakeCluster
    machine: Machine

    async def run(self, script, arguments, stdin, timeout_s) -> Result:
        await trio.lowlevel.checkpoint()
        return self.cluster.execute(self.machine, script, arguments, stdin)

    async def claim(self) -> None:
        pass

    async def close(self) -> None:
        pass
