"""Runs the careless operator's releases in the simulator: `python -m tests.sim --story releases`, or `uploads`.

The operator types real commands. A simulated request follows what the daemons have given the hosts: the proxy's routes,
then the packet tables, then the task that listens at the resulting address. It never consults the store.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from math import inf
from random import Random

import trio
from attrs import evolve, frozen

from swarm.actors.agent.tasks.routed_ports import SOLE_TASK_DRAIN_S
from swarm.executors.base import Workload
from swarm.model.addresses.published_ports import BACKEND_MARK_BASE, get_mesh_address
from swarm.model.readiness import Listener
from swarm.plan.ingress.proxy_relay import CONNECT_ATTEMPTS
from swarm.plan.published_ports.elements import DROP_VERDICT, NftMap
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.sim.machine import SimMachine
from swarm.testing.tasks import SimulatedTask, TaskScript
from swarm.testing.world import World
from tests.careless.sequence import Output
from tests.careless.site_file import BRIEF_LIFE_S, HELD_BEHAVIORS, OTHER_PORT, PORT, SLOW_START_S, Behavior, SiteFile
from tests.careless.site_sequence import NODES, SiteOperator
from tests.careless.visits import PATIENCE_S, Request, Visits
from tests.sim.command_line import CommandLine

REQUEST_INTERVAL_S = 0.2
CONNECT_TIMEOUT_S = 1.0
"""Seconds that each of the proxy's connection attempts takes to fail."""
DAEMON_DOWNTIME_S = 2.0
PROXY_WORK_S_MAX = 0.4
"""The most seconds that a proxy takes to apply a change. It must apply two changes within a task's stop delay."""
STORY_S_MAX = 7200.0
"""Longer than all of the operator's timeouts together."""
_Peer = tuple[SimMachine, SimulatedTask]
"""The task that has accepted a connection, and its host."""
_GOOD = TaskScript(prepare_s=0.2, start_s=0.1, healthy_s=2.0, listens_s=0.5, ports=frozenset({PORT}))
SCRIPTS = {
    Behavior.GOOD: _GOOD,
    Behavior.SLOW: evolve(_GOOD, listens_s=SLOW_START_S, healthy_s=SLOW_START_S + 1),
    Behavior.CRASH: evolve(_GOOD, listens_s=None, runs_s=0.3, exit_code=1),
    Behavior.BRIEF: evolve(_GOOD, runs_s=0.5 + BRIEF_LIFE_S, exit_code=1),
    Behavior.UNHEALTHY: evolve(_GOOD, healthy_s=inf, runs_s=10.0, exit_code=137),
    Behavior.HANG: evolve(_GOOD, listens_s=None),
    Behavior.DEADLOCK: evolve(_GOOD, responds=False),
    Behavior.LOOPBACK: evolve(_GOOD, listens_s=None),
    Behavior.WRONG_PORT: evolve(_GOOD, ports=frozenset({OTHER_PORT})),
    Behavior.WRONG_ROUTE: _GOOD,
    Behavior.NO_IMAGE: evolve(_GOOD, prepare_error="no such image"),
}


@frozen
class ReleasesStory:
    """The scenario of one seed. With `releases`, the operator only deploys, that many times."""

    log: bool = False
    releases: int = 0

    async def __call__(self, world: World) -> None:
        shell = CommandLine(world)
        cluster = SimulatedSite(world, shell)
        await world.boot(managers=1, workers=len(NODES) - 1)
        for name, node in world.nodes.items():
            node.machine.proxy.work_s = Random(f"proxy {world.seed} {name}").uniform(0, PROXY_WORK_S_MAX)
        operator, visits, run = self._plan(world.seed, cluster)
        with trio.move_on_after(STORY_S_MAX) as limit:
            await shell.host(run)
        if limit.cancelled_caught:
            visits.fail(f"a command has not ended after {STORY_S_MAX:g} s")
        world.faults.update(operator.actions)
        for violation in visits.violations[:1]:
            world.checkers.fail(violation)

    def _plan(self, seed: str, cluster: SimulatedSite) -> tuple[SiteOperator, Visits, Callable[[], None]]:
        visits = Visits(self._write_log)
        operator = SiteOperator(seed, SiteFile("shop"), cluster, visits, self._write_log)
        return (
            operator,
            visits,
            partial(operator.run_releases, self.releases) if self.releases else operator.run_mistakes,
        )

    def _write_log(self, text: str) -> None:
        if self.log:
            print(text, file=sys.__stderr__)  # `sys.stderr` is the output of the command that runs


@frozen
class UploadsStory(ReleasesStory):
    """The scenario of a site with a volume. Its requests are short, because a sole task gets little time for them."""

    def _plan(self, seed: str, cluster: SimulatedSite) -> tuple[SiteOperator, Visits, Callable[[], None]]:
        visits, file = Visits(self._write_log, SOLE_TASK_DRAIN_S), SiteFile("shop", has_uploads=True)
        operator = SiteOperator(seed, file, cluster, visits, self._write_log, HELD_BEHAVIORS)
        return operator, visits, operator.run_stop_first_releases


def _parse_tag(workload: Workload) -> tuple[int, Behavior]:
    version, _, behavior = workload.spec.task.runtime.image.rpartition(":")[2].partition("-")
    return int(version), Behavior(behavior)


def _open_sockets(machine: SimMachine, task: SimulatedTask) -> None:
    """Show the machine where a task listens, if that is not where its route leads."""
    sockets = {Behavior.LOOPBACK: [Listener("127.0.0.1", PORT)], Behavior.WRONG_PORT: [Listener("0.0.0.0", OTHER_PORT)]}
    machine.plane.listeners[task.pid] = sockets.get(_parse_tag(task.workload)[1], [])


class SimulatedSite:
    """A `site_sequence.SiteCluster` in a simulated world. Create it before the world boots."""

    def __init__(self, world: World, shell: CommandLine) -> None:
        self._world = world
        self._shell = shell
        self._draw = Random(f"visitors {world.seed}")
        self._is_visiting = False
        self._connections: Counter[tuple[SimMachine, str]] = Counter()
        # The application either dies on the stop signal or ignores it. Neither kind finishes its requests by itself.
        stop_s = self._draw.choice((0.0, None))
        world.executors = make_sharing_executors(world, EngineHooks(on_start=[_open_sockets]))
        world.script = lambda workload: evolve(SCRIPTS[_parse_tag(workload)[1]], stop_s=stop_s)

    def run_command(self, arguments: Sequence[str]) -> Output:
        return Output(*self._shell.run(arguments))

    def deploy(self, file: SiteFile, flags: Sequence[str]) -> Output:
        check = {"healthcheck": {"test": "check"}} if file.has_health_check else {}
        text = file.render({"image": f"web:{file.version}-{file.behavior}", **check})
        arguments = ("stack", "deploy", file.stack, "-f", "-", "--resolve-image=never", *flags)
        return Output(*self._shell.run(arguments, text))

    @contextmanager
    def visit(self, file: SiteFile, visits: Visits) -> Iterator[None]:
        done, self._is_visiting = trio.Event(), True
        self._shell.evaluate(lambda: self._world.start_soon(self._keep_visiting, file.host, visits, done))
        yield
        self._is_visiting = False
        self._shell.call(done.wait)

    def restart_daemon(self, node: str) -> None:
        self._shell.call(self._restart_daemon, node)

    def sleep(self, seconds: float) -> None:
        self._shell.call(trio.sleep, seconds)

    async def _restart_daemon(self, node: str) -> None:
        await self._draw.choice((self._world.stop, self._world.crash))(node)
        await trio.sleep(DAEMON_DOWNTIME_S)
        self._world.start(node)
        await self._world.nodes[node].ready.wait()

    async def _keep_visiting(self, host: str, visits: Visits, done: trio.Event) -> None:
        async with trio.open_nursery() as nursery:
            for number in count():
                if not self._is_visiting:
                    break
                machine = self._world.nodes[NODES[number % len(NODES)]].machine
                nursery.start_soon(self._send, machine, host, visits.draw_request(self._draw, "GET"), visits)
                await trio.sleep(REQUEST_INTERVAL_S)
        done.set()

    async def _send(self, machine: SimMachine, host: str, request: Request, visits: Visits) -> None:
        sent_at = trio.current_time()
        try:
            server, task = await self._connect(machine, host)
            version, behavior = _parse_tag(task.workload)
            duration_s = PATIENCE_S if behavior is Behavior.DEADLOCK else request.duration_s
            with self._track_connection(server, task.published_at), trio.move_on_after(duration_s):
                await task.wait_for_exit()
                raise ConnectionError(f"{task.workload.name} (version {version}, {behavior}) exited")
            if behavior is Behavior.DEADLOCK:
                raise ConnectionError(f"{task.workload.name} (version {version}, {behavior}) did not respond")
        except ConnectionError as error:
            visits.record_loss(request, f"through {machine.name} at {sent_at:.1f} s: {error}")
        else:
            visits.record_response(request, version)

    @contextmanager
    def _track_connection(self, machine: SimMachine, address: str) -> Iterator[None]:
        """Let the machine's kernel show an established connection to the address during the block."""
        self._connections[machine, address] += 1
        machine.plane.busy.add(address)
        yield
        self._connections[machine, address] -= 1
        if not self._connections[machine, address]:
            machine.plane.busy.remove(address)

    async def _connect(self, machine: SimMachine, host: str) -> _Peer:
        """Return the task that the machine's proxy connects to. Raise `ConnectionError` with the proxy's own response."""
        state = machine.proxy.served
        if state is None or host not in state.sites:
            raise ConnectionError("the proxy is not running" if state is None else "status 404")
        port = state.sites[host].targets[0].port
        for _ in range(0 if port in state.empty_ports else CONNECT_ATTEMPTS):
            if peer := self._follow_tables(machine, port):
                return peer
            await trio.sleep(CONNECT_TIMEOUT_S)
        raise ConnectionError("status 503")

    def _follow_tables(self, machine: SimMachine, port: int) -> _Peer | None:
        """Return the task that accepts a connection to a hidden port of the machine, or None."""
        key, verdicts = f"tcp . {port}", NftMap.HIDDEN
        for _ in NODES:  # Nodes with outdated tables can forward a packet in a circle.
            content = machine.plane.content
            verdict = content.get((verdicts, key)) or content.get((NftMap.HIDDEN, key), DROP_VERDICT)
            if verdict == DROP_VERDICT:
                return None
            mark = BACKEND_MARK_BASE + self._draw.randrange(int(verdict.rpartition("-")[2]))
            address, target = content[NftMap.TASKS, f"{key} . {mark:#x}"].split(" . ")
            if (next_hop := self._find_mesh_peer(machine, address)) is None:
                task = machine.tasks.find_listener(address, int(target))
                return None if task is None else (machine, task)
            machine, verdicts = next_hop, NftMap.HERE
        return None

    def _find_mesh_peer(self, source: SimMachine, address: str) -> SimMachine | None:
        """Return the machine that `source` reaches at an address of the routing mesh."""
        for node in self._world.nodes.values():
            place = node.machine.plane.place
            if place is not None and address == get_mesh_address(place.me, source.plane.place.me):
                return node.machine
        return None
