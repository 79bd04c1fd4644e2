"""Implements `swarm setup` and `swarm node add`: installs swarm on servers over SSH, and makes them nodes of one cluster.

Nothing is changed until all servers have passed their checks, except that a node whose Python is broken is repaired first.
Every step can be repeated, and each run plans from what it finds on the servers, so a second run continues the first.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import partial
from ipaddress import ip_address
from typing import Any

import trio
from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_on_error, exit_with_usage_error, report_usage_errors
from swarm.commands.servers import inventory, joining
from swarm.commands.servers.packages import install_packages
from swarm.commands.servers.program import activate, discard_previous, load_program, read_installation, stage
from swarm.commands.servers.repair import repair_nodes
from swarm.commands.servers.session import Server, Step, for_each, open_connector, run_session
from swarm.commands.servers.setup_checks import Examination, SetupRequest, examine_servers
from swarm.commands.servers.survey import ask_swarm, survey_servers
from swarm.model.ids import NodeId
from swarm.model.ssh import Destination, parse_destination
from swarm.model.states import Role
from swarm.model.text.quote import quote_input
from swarm.plan.servers.addresses import is_usable
from swarm.plan.servers.checks import find_manager, find_named_server
from swarm.plan.servers.facts import ServerFacts, parse_cluster
from swarm.plan.servers.program import Program
from swarm.plan.servers.setup import describe_node_steps
from swarm.ports.ssh import Result
from swarm.ports.storage import user_logins
from swarm.runtime.errors import ErrorCode, SwarmError

DOCTOR_ATTEMPTS_MAX = 3
DOCTOR_RETRY_DELAY_S = 5.0
"""Seconds before `swarm doctor` runs again after a finding. New nodes need time to open tunnels and report their engines."""
DOCTOR = Step("running swarm doctor", 'swarm doctor --format "$1"')
NEXT_COMMAND = "swarm stack deploy --build -f compose.yaml NAME"


def parse_request(servers: Sequence[str], package: str | None, advertise: Sequence[str]) -> SetupRequest:
    """Parse the arguments that both commands have. Exit with a usage error if one is wrong."""
    with report_usage_errors():
        destinations = tuple(map(parse_destination, servers))
    names = [str(destination) for destination in destinations]
    if repeated := [name for name in names if names.count(name) > 1]:
        exit_with_usage_error(f"{repeated[0]} is named twice: name each server only once")
    addresses = {}
    for text in advertise:
        name, _, host = text.rpartition("=")
        server = find_named_server(name, names) if name or len(names) > 1 else names[0]
        if server is None or not is_usable(host := host.strip("[]")):
            exit_with_usage_error(
                f"--advertise {quote_input(text)}: write one of the servers and the IP address at which the other nodes "
                f"reach it, as in --advertise {names[0]}=10.0.0.1"
            )
        addresses[server] = str(ip_address(host))
    return SetupRequest(destinations, load_program(package), addresses=addresses)


def set_up(context: Context, request: SetupRequest, name: str | None, sudo_password: str | None, is_plan: bool) -> None:
    """Make the servers one cluster, and log in to it."""

    async def work() -> None:
        async with open_connector(sudo_password) as connector:
            servers = await connector.connect(request.destinations)
            found = await examine_servers(connector, request, servers)
            broken = [found.servers[facts.server] for facts in found.given.servers if facts.has_broken_python]
            if broken and not is_plan:
                await repair_nodes(broken)
                found = await examine_servers(connector, request, servers)
            inventory.check_context_name(name, found.given.cluster.id if found.given.cluster else "")
            if found.given.cluster is None and not found.problems and (current := inventory.find_context()):
                output.note(f"note: this creates a new cluster; `swarm node add` would add the servers to {current}")
            _report_plan(context, found, is_plan, "log in as an admin through SSH")
            if not is_plan:
                manager, members = await _apply_plan(found, request.program)
                destinations = _map_destinations(found, members)
                login = await inventory.log_in_as_admin(found.servers[manager.server], destinations, name)
                await _report_cluster(context, found, manager, members, login.name)
                output.note(f"logged in as {login.user}; commands go to {login.name} now, through SSH")
                output.note(f"next, deploy a Compose file: {NEXT_COMMAND}")

    run_session(work)


def install_only(context: Context, request: SetupRequest, sudo_password: str | None, is_plan: bool) -> None:
    """Install the software on servers without a node, as `swarm recover` needs. The current context stays selected."""

    async def work() -> None:
        async with open_connector(sudo_password) as connector:
            servers = await connector.connect(request.destinations)
            if members := [facts.server for facts in await survey_servers(servers) if facts.node is not None]:
                hint = (
                    "nothing was changed; check the address, or use `swarm cluster upgrade` to replace a node's program"
                )
                raise SwarmError(ErrorCode.PRECONDITION, f"{members[0]} already has a node", {"hint": hint})
            found = await examine_servers(connector, request, servers)
            node_steps = describe_node_steps(found.given, found.plan)
            steps = tuple(step for step in found.steps if step not in node_steps)
            _report_plan(context, evolve(found, steps=steps, plan=evolve(found.plan, notes=())), is_plan)
            if not is_plan:
                await _claim_servers(found)
                names = [node.server for node in found.plan.new_nodes]
                await for_each([found.servers[name] for name in names], partial(_install, request.program))
                lines = [f"installed swarm {request.program.version} on {name}" for name in names]
                context.show({"servers": names}, names, lambda: output.print_lines(lines))
                output.note("next, run `swarm recover`, `swarm up` or `swarm join` there")

    run_session(work)


def add_nodes(context: Context, request: SetupRequest, role: str, sudo_password: str | None, is_plan: bool) -> None:
    """Join the servers to the cluster of the current context."""
    if role not in ("worker", "manager"):
        exit_with_usage_error(f"--role {quote_input(role)} is not valid: use worker or manager")
    with exit_on_error():
        current = inventory.find_context()
        cluster_id = user_logins.load_login(current).cluster_id if current else ""

    async def work() -> None:
        async with open_connector(sudo_password) as connector:
            addition = evolve(request, role=Role[role.upper()], cluster_id=cluster_id)
            found = await examine_servers(connector, addition, await connector.connect(request.destinations))
            _note_members(found, request.destinations)
            _report_plan(context, found, is_plan)
            if not is_plan:
                manager, members = await _apply_plan(found, request.program)
                name = inventory.find_context(found.given.cluster.id) if found.given.cluster else ""
                inventory.record_destinations(name, _map_destinations(found, members))
                await _report_cluster(context, found, manager, members, name)

    run_session(work)


def _note_members(found: Examination, named: Sequence[Destination]) -> None:
    for facts in found.given.servers:
        if facts.node is not None and found.servers[facts.server].destination in named and not found.problems:
            needs_promotion = found.given.role is Role.MANAGER and facts.node.role is Role.WORKER
            advice = f"; `swarm node promote {facts.node.name}` makes it a manager" if needs_promotion else ""
            output.note(f"note: {facts.server} is already the {facts.node.role.name.lower()} {facts.node.name}{advice}")


def _report_plan(context: Context, found: Examination, is_plan: bool, *client_steps: str) -> None:
    """Print the plan's notes and warnings, and with `--plan` its steps. If there are problems, raise them all instead."""
    if found.problems:
        output.warn(found.plan.warnings)
        errors = [SwarmError(ErrorCode.PRECONDITION, problem) for problem in found.problems]
        errors[-1] = SwarmError(ErrorCode.PRECONDITION, found.problems[-1], {"hint": "nothing was changed"})
        raise ExceptionGroup("the servers have problems", errors)
    for note in found.plan.notes:
        output.note(f"note: {note}")
    if found.other_programs:
        servers = ", ".join(found.other_programs)
        output.note(f"note: a different build of swarm keeps running on {servers}; `swarm cluster upgrade` replaces it")
    output.warn(found.plan.warnings)
    steps = [*found.steps, *(("this machine", step) for step in client_steps)]
    if is_plan:
        listed = [{"server": server, "step": step} for server, step in steps]
        document = {"steps": listed, "notes": found.plan.notes, "warnings": found.plan.warnings}
        changed = dict.fromkeys(server for server, _ in found.steps)
        context.show(document, changed, lambda: output.print_table(("SERVER", "STEP"), steps))


async def _apply_plan(found: Examination, program: Program) -> tuple[ServerFacts, list[ServerFacts]]:
    """Carry out the plan. Return the facts of a manager, and those of all the servers."""
    servers, plan = found.servers, found.plan
    members = [facts for facts in found.given.servers if facts.node is not None]
    await _claim_servers(found)
    managers = [servers[facts.server] for facts in members if find_manager([facts])]
    await for_each(managers, lambda server: server.run(joining.REVOKE_TOKENS))
    await for_each([servers[node.server] for node in plan.new_nodes], partial(_install, program))
    nodes = plan.new_nodes
    manager = find_manager(members)
    if manager is None:
        manager = await joining.create_cluster(servers, plan)
        members, nodes = [manager], nodes[1:]
    promoted_ids = [facts.node.id for facts in members if facts.node is not None and facts.server in plan.promotions]
    members += await joining.add_nodes(servers, manager, nodes, promoted_ids)
    await servers[manager.server].run(joining.REVOKE_TOKENS)
    return manager, members


async def _claim_servers(found: Examination) -> None:
    """Stop any other command that is changing the new servers, and check that none has got a node since the survey."""
    if not found.plan.new_nodes:
        return  # Logging in must not interrupt somebody's upgrade.
    new_servers = [found.servers[node.server] for node in found.plan.new_nodes]
    await for_each(new_servers, Server.claim)
    for facts in await survey_servers(new_servers):
        if facts.node is not None:
            hint = "run the command again to continue from there"
            raise SwarmError(ErrorCode.PRECONDITION, f"another command has just set up {facts.server}", {"hint": hint})


async def _install(program: Program, server: Server) -> None:
    await install_packages(server)
    await stage(server, program)
    await activate(server)
    # A former node may have left its previous program, which an undo in this cluster must not start.
    if (await read_installation(server)).previous_digest:
        await discard_previous(server)
    server.show("swarm is installed")


def _map_destinations(found: Examination, members: Sequence[ServerFacts]) -> dict[NodeId, Destination]:
    return {facts.node.id: found.servers[facts.server].destination for facts in members if facts.node is not None}


async def _report_cluster(
    context: Context, found: Examination, manager: ServerFacts, members: Sequence[ServerFacts], context_name: str
) -> None:
    """Print the cluster's nodes, and what `swarm doctor` says about them."""
    server = found.servers[manager.server]
    views = await ask_swarm(server, "listing the nodes", "node", "ls")
    cluster = parse_cluster(manager, views)
    examined = await _run_doctor(server, context.format, is_new=bool(found.plan.new_nodes))
    for each in found.servers.values():
        each.show("ready")
    servers = {id: str(destination) for id, destination in _map_destinations(found, members).items()}
    nodes: list[dict[str, Any]] = [
        {
            "id": node.id,
            "name": node.name,
            "role": node.role.name.lower(),
            "address": node.address,
            "server": servers.get(node.id, ""),
        }
        for node in cluster.nodes
    ]
    doctor = json.loads(examined.stdout) if context.json and examined.stdout.strip() else None
    document = {"cluster_id": cluster.id, "context": context_name, "nodes": nodes, "warnings": found.plan.warnings}

    def print_text() -> None:
        rows = [(node["name"], node["role"], node["address"], node["server"]) for node in nodes]
        output.print_table(("NODE", "ROLE", "ADDRESS", "SERVER"), rows)
        output.print_lines(examined.stdout.splitlines())

    context.show({**document, "doctor": doctor}, [node.id for node in cluster.nodes], print_text)
    for line in examined.stderr.splitlines():
        output.note(f"doctor: {line}")
    if found.plan.new_nodes:
        output.warn(found.plan.warnings)  # Repeat them, because the progress has scrolled them away.


async def _run_doctor(server: Server, format: str, *, is_new: bool) -> Result:
    result = await server.attempt(DOCTOR, format)
    for _ in range(DOCTOR_ATTEMPTS_MAX - 1 if is_new else 0):
        if result.exit_code:
            await trio.sleep(DOCTOR_RETRY_DELAY_S)
            result = await server.attempt(DOCTOR, format)
    return result
