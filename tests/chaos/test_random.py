"""Runs three managers and two workers as real daemons under seeded faults, while clients write and read and services
change.

After all faults have healed, the history must be linearizable, all managers must have the same state, every service
must match its spec, the running processes and containers must be exactly those of the tasks, and tasks that no fault
touched must not have been restarted.

`--budget N` injects faults for N minutes, and `--seed S` selects another fault schedule.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from swarm.model.ids import NodeId
from swarm.model.objects import Service
from swarm.model.specs import Placement, ProcessSpec, Replicated, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import TaskState, UpdateState
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.linearizable import find_linearizability_violation
from swarm.testing.daemons import is_process_alive, wait_until
from swarm.wire.messages.control import (
    CreateService,
    GetService,
    ListNodes,
    ListRevisions,
    ListServices,
    ListTasks,
    TaskView,
)
from tests.chaos.clients import (
    Client,
    History,
    LabelRegister,
    Operator,
    Register,
    SharedClientState,
    VariableRegister,
    make_idle_spec,
)
from tests.chaos.cluster import ChaosCluster, chaos_cluster
from tests.chaos.containers import Containers
from tests.chaos.declared import describe_pending_update
from tests.chaos.faults import Faults
from tests.needs import explain_unmet

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.seeded,
    pytest.mark.timeout(0),
    pytest.mark.needs("netns", "engine", optional=True),
]

BUDGET_S = 60.0
FAULTS_S_MIN = 25.0
"""The duration under a very small budget. The clients need some time to complete each kind of operation."""
CLIENTS_A_MANAGER = 2
SPARED = "w1"
WITH_ENGINE = "w2"
BOXES = "boxes"
"""The name of the container service."""
CONVERGE_S = 90.0
FOREVER = str(86_400 + secrets.randbelow(1_000_000))
"""Seconds that tasks sleep. The random value distinguishes this run's processes from all others."""


@pytest.fixture
def history(tmp_path: Path) -> Iterator[History]:
    """The history of client operations. Its file is kept if the test fails."""
    one = History(tmp_path / "history.jsonl")
    yield one
    one.close()


@pytest.fixture
def containers(request: pytest.FixtureRequest, tell: Callable[[str], None]) -> Containers | None:
    """Access to the test's containers, or None if no Docker Engine is available."""
    if why := explain_unmet("engine"):
        tell(f"SKIPPED here: containers: {why}")
        return None
    return Containers(request.getfixturevalue("busybox_image"))


@pytest.fixture
def cluster(tell: Callable[[str], None], containers: Containers | None) -> Iterator[ChaosCluster]:
    node = ""
    try:
        with chaos_cluster(managers=3, workers=2, small_disks=1, engine=containers is not None) as found:
            if why := explain_unmet("netns"):
                tell(f"SKIPPED here: partitions and full disks: {why}")
            node = found.ids[WITH_ENGINE]
            yield found
    finally:  # the node's daemon has exited, so no new containers can appear
        if containers is not None:
            containers.close(node)


def make_sleeper_spec(name: str, replicas: int, *constraints: str) -> ServiceSpec:
    process = ProcessSpec(("sleep", FOREVER), stop_grace_s=1.0)
    task = TaskSpec(process, restart=RestartPolicy(delay_s=0.5), placement=Placement(constraints=constraints))
    return ServiceSpec(name, task, Replicated(replicas))


def get_running_tasks(cluster: ChaosCluster, service: str = "") -> dict[str, TaskView]:
    """Return the running tasks by ID."""
    views = cluster.ask(cluster.managers[0], ListTasks(service, all=False), 10.0)
    return {view.task.id: view for view in views if view.task.status.state is TaskState.RUNNING}


def find_convergence_problem(cluster: ChaosCluster) -> str:
    """Return how the cluster differs from its desired state, or an empty string if it has converged."""
    try:
        for view in cluster.ask(cluster.managers[0], ListNodes(), 10.0):
            if view.node.status.state.name != "READY" or view.reachable is False:
                return f"{view.node.description.hostname} is {view.node.status.state.name}, reachable {view.reachable}"
        for service in cluster.ask(cluster.managers[0], ListServices(), 10.0):
            if service.running != service.desired:
                return f"{service.service.spec.name} has {service.running} of {service.desired}"
            if problem := find_update_problem(cluster, service.service):
                return problem
        states = {
            name: (
                cluster.ask(name, ListServices(stale=True), 10.0),
                cluster.ask(name, ListTasks(stale=True), 10.0),
                [view.node for view in cluster.ask(name, ListNodes(stale=True), 10.0)],
            )
            for name in cluster.managers
        }
        applied = {name: cluster.status(name).applied_index for name in cluster.managers}
    except SwarmError as error:
        return repr(error)
    first = states[cluster.managers[0]]
    different = [name for name in cluster.managers if states[name] != first]
    if different:
        return f"{different} and {cluster.managers[0]} hold different states, applied {applied}"
    if len(set(applied.values())) > 1:
        return f"applied {applied}"
    return ""


def find_update_problem(cluster: ChaosCluster, service: Service) -> str:
    """Return why the service's tasks do not match its newest spec, or an empty string if they do. See
    `describe_pending_update`.
    """
    tasks = [view.task for view in cluster.ask(cluster.managers[0], ListTasks(service.id, all=False), 10.0)]
    return describe_pending_update(service, tasks, cluster.ask(cluster.managers[0], ListRevisions(service.id), 10.0))


def find_sleeper_pids() -> set[int]:
    """Return the PIDs of this cluster's task processes on the host, whether or not the cluster knows of them."""
    found = set()
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                command = (entry / "cmdline").read_bytes().split(b"\0")
            except OSError:
                continue
            if (
                command[0].endswith(b"sleep")
                and command[1:2] == [FOREVER.encode()]
                and is_process_alive(int(entry.name))
            ):
                found.add(int(entry.name))
    return found


def find_container_mismatch(cluster: ChaosCluster, containers: Containers, service: str) -> str:
    """Return how the engine's containers differ from the cluster's tasks, or an empty string if they match."""
    node = cluster.ids[WITH_ENGINE]
    known = {view.task.id for view in cluster.ask(cluster.managers[0], ListTasks(service), 10.0)}
    wanted, there, left = (
        set(get_running_tasks(cluster, service)),
        containers.tasks(node),
        containers.tasks(node, all=True),
    )
    return (
        ""
        if there == wanted and left <= known
        else f"{wanted} run, the engine has {there}, and {left - known} too many"
    )


def test_clients_and_services_survive_seeded_faults(
    cluster: ChaosCluster,
    containers: Containers | None,
    pytestconfig: pytest.Config,
    history: History,
    tell: Callable[[str], None],
) -> None:
    seed, budget = pytestconfig.getoption("--seed"), pytestconfig.getoption("--budget")
    faults_s = max(BUDGET_S * budget, FAULTS_S_MIN)
    started_at = time.monotonic()
    shared = SharedClientState(history)
    faults = Faults(
        cluster, seed, SPARED, lambda text: tell(f"{text}; {len(history.operations)} operations of clients")
    )
    stay = cluster.ask("m1", CreateService(make_sleeper_spec("stay", 3, f"node.hostname=={SPARED}")))
    cluster.ask("m1", CreateService(make_sleeper_spec("web", 4)))
    if containers is not None:
        cluster.ask("m1", CreateService(containers.service(BOXES, 2)))
    wait_until(lambda: not find_convergence_problem(cluster), "the cluster stands")
    stay_before = {id: view.task.status.pid for id, view in get_running_tasks(cluster, stay.service.id).items()}
    assert len(stay_before) == 3
    registers: list[Register] = [LabelRegister(NodeId(cluster.ids[name]), name) for name in cluster.workers]
    for name in ("idle", "idle-2"):  # manager labels are not used, because a manager's record is deleted when it leaves
        service = cluster.ask("m1", CreateService(make_idle_spec(name))).service
        registers.append(VariableRegister(service.id, name))
    sockets = [cluster.local.socket(name) for name in cluster.managers]
    clients = [
        Client(f"{name}-{number}", cluster.local.socket(name), registers, seed, shared)
        for name in cluster.managers
        for number in range(CLIENTS_A_MANAGER)
    ]
    operators = [Operator(sockets, "web", 8, seed, shared)]
    if containers is not None:
        operators.append(Operator(sockets, BOXES, 4, seed, shared))
    for thread in (*clients, *operators):
        thread.start()
    try:
        faults.run(faults_s)
        time.sleep(1.0)
    except Exception:
        print(f"seed {seed}", *faults.story, cluster.logs(lines=60), sep="\n")
        raise
    finally:
        shared.stop.set()
        for thread in (*clients, *operators):
            thread.join(30)
    try:
        wait_until(lambda: not find_convergence_problem(cluster), "all is healed", CONVERGE_S)
        for operator in operators:
            wait_until(operator.change_tasks, f"{operator.service} is changed once more")
        wait_until(lambda: not find_convergence_problem(cluster), "the last changes have arrived", CONVERGE_S)
        for operator in operators:
            last = cluster.ask("m1", GetService(operator.service)).service.update_status
            assert last is not None and last.state is UpdateState.COMPLETED, f"{operator.service}: {last}"
        for name in cluster.managers:  # every manager must return all acknowledged writes
            Client(f"end-{name}", cluster.local.socket(name), registers, 0, shared).read_all()
        assert shared.surprises == []
        violation = find_linearizability_violation(history.operations)
        assert violation is None, violation
        assert {
            id: view.task.status.pid for id, view in get_running_tasks(cluster, stay.service.id).items()
        } == stay_before
        wait_until(
            lambda: find_sleeper_pids() == get_task_pids(cluster), "the processes that run are those of the tasks"
        )
        if containers is not None:
            wait_until(
                lambda: not find_container_mismatch(cluster, containers, BOXES), "the containers are those of the tasks"
            )
        counts = history.counts()
        assert counts["read ok"] and counts["write ok"] and counts["swap ok"], counts
        assert all(operator.changes for operator in operators), "services changed meanwhile"
    except (AssertionError, TimeoutError):
        print("\n".join(faults.story))
        print(f"not settled: {find_convergence_problem(cluster)}")
        print(
            f"tasks run {sorted(find_sleeper_pids())}, known {call_or_describe_error(lambda: sorted(get_task_pids(cluster)))}"
        )
        if containers is not None:
            print(call_or_describe_error(lambda: find_container_mismatch(cluster, containers, BOXES)))
        print(cluster.logs())
        raise
    finally:
        changes = sum(operator.changes for operator in operators)
        report = (
            f"seed {seed}: {faults_s:.0f} s of faults in {time.monotonic() - started_at:.0f} s; "
            f"{len(history.operations)} operations {dict(sorted(history.counts().items()))}; refusals "
            f"{dict(shared.refusals)}; {changes} changes of services; faults {dict(sorted(faults.counts.items()))}"
        )
        tell(
            f"{report}\nhistory: {history.path}; again: pytest tests/chaos/test_random.py --seed {seed} --budget {budget:g}\n"
        )


def get_task_pids(cluster: ChaosCluster) -> set[int]:
    """Return the PIDs of the running tasks according to the cluster. Containers are excluded, because the engine owns
    their processes.
    """
    return {view.task.status.pid for view in get_running_tasks(cluster).values() if view.service_name != BOXES}


def call_or_describe_error(what: Callable[[], object]) -> object:
    """Return the result of `what`, or the text of its error, for a failure report."""
    try:
        return what()
    except SwarmError as error:
        return repr(error)
