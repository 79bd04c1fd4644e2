"""Servers that exist only in memory, on which `swarm setup` and `swarm node add` run their own steps.

Installing and logging in have their own tests, so each is reduced to one step here.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import define, field

from swarm.commands.servers import inventory, joining, port_tests, session, setup, setup_checks, survey
from swarm.commands.servers.session import Server, Step
from swarm.model.ssh import Destination
from swarm.plan.servers.packages import Software
from swarm.plan.servers.program import Installation, Program, ProgramKind
from swarm.ports.ssh import Result, ShellError, ShellFailure
from tests.plan.servers.networks import Machine, deliver

PROGRAM = Program(ProgramKind.WHEEL, "digest", "0.2.0", 13, "")
INSTALL, LOG_IN = Step("installing", "install"), Step("logging in", "log in")
CONTEXT = "lab"


class Killed(Exception):
    """The client has died."""


@define
class FakeCluster:
    id: str
    nodes: dict[str, dict[str, Any]] = field(factory=dict)
    tokens: dict[str, str] = field(factory=dict)
    """The role of each token that is still valid."""


@define
class FakeServer:
    machine: Machine
    cluster: FakeCluster | None = None
    is_installed: bool = False
    is_down: bool = False
    fails_to_join: bool = False
    held_version: str = ""
    awaited: str = ""
    issued: list[str] = field(factory=list)
    marks: dict[str, str] = field(factory=dict)
    firewall: str = ""
    """The output of `FIREWALL_SCRIPT`."""
    proof: str = ""
    """What the listener of the port tests answers, while it runs."""


@define
class FakeWorld:
    """The servers, and the client's saved context."""

    servers: dict[str, FakeServer]
    clusters: list[FakeCluster] = field(factory=list)
    cluster_id: str = ""
    destinations: dict[str, Destination] = field(factory=dict)
    moments_left: int = -1
    """The client dies when this reaches 0. There is a moment before and after each step."""
    arguments: list[str] = field(factory=list)
    changes: int = 0
    _numbers: Any = field(factory=count)

    def pass_moment(self) -> None:
        if self.moments_left == 0:
            raise Killed
        self.moments_left -= 1

    def run_script(self, server: FakeServer, script: str, arguments: Sequence[str], stdin: str) -> str:
        self.arguments += arguments
        if script in (survey.SURVEY.script, session.LOG_IN.script):
            return self._survey(server)
        if script == port_tests.PROBE.script:
            return "".join(self._probe(server, *line.split()) for line in stdin.splitlines())
        if script == port_tests.READ_FIREWALL.script:
            return server.firewall
        if script in (port_tests.LISTEN.script, port_tests.STOP.script):
            server.proof = arguments[0] if arguments else ""
        elif script == port_tests._MARK.script:
            server.marks[arguments[0]] = f"{server.marks.get(arguments[0], '')}{arguments[1]}\n"
        elif script == port_tests._READ_MARKS.script:
            return server.marks.pop(arguments[0], "")
        elif script == setup.DOCTOR.script:
            return json.dumps({"findings": []}) if arguments[0] == "json" else ""
        elif list(arguments) in (["node", "ls"], ["status"]):
            assert server.cluster is not None
            nodes = server.cluster.nodes.values()
            members = [{"node_id": node["id"], "learner": False} for node in nodes if node["manager"]]
            views = [{"node": node, "reachable": True} for node in nodes]
            return json.dumps({"members": members} if arguments[0] == "status" else views)
        else:
            self.changes += 1
            return self._change(server, script, arguments, stdin)
        return ""

    def _change(self, server: FakeServer, script: str, arguments: Sequence[str], stdin: str) -> str:
        if script == INSTALL.script:
            server.is_installed = True
            return ""
        if script == joining.JOIN.script:
            self._start_node(server, arguments, stdin.strip())
            return ""
        assert server.cluster is not None
        if script == joining.CREATE_TOKEN.script:
            server.issued.append(token := f"SWARM-1-token{next(self._numbers)}")
            server.cluster.tokens[token] = arguments[0]
            return json.dumps({"token": token})
        if script == joining.REVOKE_TOKENS.script:
            while server.issued:
                server.cluster.tokens.pop(server.issued.pop(), None)
        elif script == joining.PROMOTE.script:
            _set_role(server.cluster.nodes[arguments[0]], "manager")
        else:
            assert script == LOG_IN.script
            self.cluster_id = server.cluster.id
        return ""

    def _start_node(self, server: FakeServer, arguments: Sequence[str], token: str) -> None:
        assert server.is_installed and server.cluster is None and not server.proof
        if server.fails_to_join:
            raise OSError("error: the disk is full")
        if arguments[1] == "up":
            self.clusters.append(FakeCluster(f"cluster{len(self.clusters)}"))
            server.cluster, role = self.clusters[-1], "manager"
        else:
            server.cluster = next(cluster for cluster in self.clusters if token in cluster.tokens)
            role = server.cluster.tokens.pop(token)
        flags = dict(argument.split("=") for argument in arguments if "=" in argument)
        node = server.cluster.nodes[server.machine.server] = {
            "id": server.machine.server,
            "description": {"hostname": flags["--hostname"], "version": 13},
            "status": {"address": flags["--advertise"].rpartition(":")[0]},
        }
        _set_role(node, role)
        server.held_version, server.awaited = arguments[0], ""

    def _survey(self, server: FakeServer) -> str:
        lines = ["kernel Linux", "perl", "unit active", f"hostname {server.machine.hostname}"]
        lines += [f"held {server.held_version}", f"awaited {server.awaited}"]
        lines += [f"address {address.host} {address.interface}" for address in server.machine.facts.addresses]
        if server.cluster is not None:
            node = server.cluster.nodes[server.machine.server]
            status = {"node_id": node["id"], "cluster_id": server.cluster.id, "state": "ready"}
            status |= {"role": node["spec"]["desired_role"], "advertise_address": f"{node['status']['address']}:4242"}
            lines.append(f"status {json.dumps(status | {'hostname': node['description']['hostname']})}")
        return "\n".join(lines)

    def _probe(self, server: FakeServer, number: str, host: str, protocol: str, port: str) -> str:
        machines = [each.machine for each in self.servers.values()]
        if (arrival := deliver(machines, server.machine, host, f"{protocol}/{port}")) is None:
            return ""
        target, reply = self.servers[arrival[0].server], arrival[1]
        # The only printable byte of a manager's TLS alert is "2".
        is_manager = target.cluster and target.cluster.nodes[target.machine.server]["manager"] and port == "4242"
        return f"{number} {reply.local_host} {'2' if is_manager else f'{target.proof} {reply.seen_host}'}\n"


def _set_role(node: dict[str, Any], role: str) -> None:
    node["spec"] = {"desired_role": role}
    node["manager"] = {"address": f"{node['status']['address']}:4242"} if role == "manager" else None


@define
class FakeShell:
    world: FakeWorld
    server: FakeServer

    async def run(self, script: str, arguments: Sequence[str], stdin: bytes, timeout_s: float) -> Result:
        await trio.lowlevel.checkpoint()
        if self.server.is_down:
            raise ShellError(ShellFailure.LOGIN, "No route to host")
        self.world.pass_moment()
        try:
            result = Result(0, self.world.run_script(self.server, script, arguments, stdin.decode()))
        except OSError as error:
            result = Result(1, "", str(error))
        self.world.pass_moment()
        return result

    async def upload(self, path: str, data: bytes) -> None:
        self.world.pass_moment()
        self.world.changes += 1
        self.server.awaited = data.decode()

    async def claim(self) -> None:
        self.world.changes += 1

    async def close(self) -> None:
        pass


def install_world(monkeypatch: pytest.MonkeyPatch, *machines: Machine) -> FakeWorld:
    """Make the commands work on new fake servers."""
    world = FakeWorld({machine.server: FakeServer(machine) for machine in machines})

    async def find_ssh_host(destination: Destination) -> str:
        return world.servers[destination.host].machine.public

    async def read_greeting(host: str, port: int) -> bytes:
        servers = [it for it in world.servers.values() if it.machine.public == host]
        return b"".join(it.proof.encode() for it in servers if f"tcp/{port}" not in it.machine.blocked)

    async def read_installation(server: Server) -> Installation:
        is_installed = world.servers[server.destination.host].is_installed
        return Installation(digest=PROGRAM.digest if is_installed else "", has_venv=True)

    async def read_software(server: Server) -> Software:
        return Software()

    async def log_in_as_admin(manager: Server, destinations: Mapping[str, Destination], name: str | None) -> object:
        await manager.run(LOG_IN)
        world.destinations |= destinations
        return SimpleNamespace(name=CONTEXT, user="me")

    def find_context(cluster_id: str = "") -> str:
        return CONTEXT if world.cluster_id and cluster_id in ("", world.cluster_id) else ""

    replacements: list[tuple[object, str, object]] = [
        (session, "SshShell", lambda destination, *_: FakeShell(world, world.servers[destination.host])),
        (port_tests, "find_ssh_host", find_ssh_host),
        (port_tests, "read_greeting", read_greeting),
        (setup_checks, "read_installation", read_installation),
        (setup_checks, "read_software", read_software),
        (setup, "load_program", lambda _: PROGRAM),
        (setup, "_install", lambda _, server: server.run(INSTALL)),
        (setup, "user_logins", SimpleNamespace(load_login=lambda _: world)),
        (inventory, "log_in_as_admin", log_in_as_admin),
        (inventory, "find_context", find_context),
        (inventory, "load_destinations", lambda context: world.destinations if context else {}),
        (inventory, "record_destinations", lambda _, destinations: world.destinations.update(destinations)),
    ]
    for owner, name, replacement in replacements:
        monkeypatch.setattr(owner, name, replacement)
    return world
