"""Runs `make demo`, an end-to-end demonstration that uses the same commands as a user.

Run it as `python -m swarm.commands.local.demo`. Managers and workers are separate processes on loopback with real
mutual TLS. The demo exits with a non-zero code if any step fails, and never leaves processes or files behind.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterator, Sequence, Set
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from swarm.commands.common.progress import Done, Goal, Pending, WaitOptions, poll_locally, try_wait_for
from swarm.model.text.quantities import pluralize
from swarm.ports.clock import monotonic_seconds, sleep_blocking
from swarm.ports.network.free_ports import free_port, is_port_free
from swarm.ports.system import processes

MANAGERS = ("manager-1", "manager-2", "manager-3")
WORKERS = ("worker-1", "worker-2")
NODE_PORTS = range(10_000, 20_000)
SERVICE_PORTS = range(21_000, 32_000)
"""The port range for the demo service. It does not overlap with `NODE_PORTS`, because node ports are allocated later."""
REPLICAS = 6
TOTAL_TIMEOUT_S = 300.0
STEP_TIMEOUT_S = 120.0
TERMINATING_SIGNALS = tuple(signal.Signals[f"SIG{name}"] for name in ("INT", "TERM", "HUP", "QUIT"))
"""The signals that stop the demo and everything it has started."""


class DemoFailed(Exception):
    """Raised when a step of the demo fails."""


class DemoInterrupted(DemoFailed):
    """Raised when a signal stops the demo."""


class Demo:
    """The demo's cluster: its directory, its nodes, and every process seen so far."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.addresses: dict[str, str] = {}
        self.down: set[str] = set()
        self.seen: dict[int, str] = {}
        self.started_s = monotonic_seconds()
        self.is_over = False
        """True once cleanup has begun and no more processes may be started."""
        self._signal: signal.Signals | None = None

    def handle_signal(self, number: int, _frame: object) -> None:
        """Stop the demo. The signal is also recorded, because Python discards an exception that interrupts a finalizer."""
        self._signal = signal.Signals(number)
        self.raise_if_interrupted()

    def raise_if_interrupted(self) -> None:
        if self._signal is not None:
            raise DemoInterrupted(f"interrupted by {self._signal.name}")

    # --- the command -----------------------------------------------------------------------------------------------
    def run_swarm(self, *arguments: str, node: str = "", show: bool = True, env: dict[str, str] | None = None) -> str:
        """Run a `swarm` command against a node's daemon and return its output. Raises `DemoFailed` if it fails."""
        where = ["--socket", str(self.directory / node / "swarm.sock")] if node else []
        self.raise_if_interrupted()
        if self.is_over:
            raise DemoFailed("the demo has already ended")
        command = [sys.executable, "-m", "swarm", *_insert_socket_option(list(arguments), where)]
        environment = {**os.environ, **(env or {})}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=STEP_TIMEOUT_S)
        if show:  # Print in one call, since nodes start in parallel.
            print(f"$ swarm {' '.join(arguments)}\n{done.stderr}{done.stdout}", end="", flush=True)
        if done.returncode:
            raise DemoFailed(f"swarm {' '.join(arguments)}: exit code {done.returncode}\n{done.stderr}")
        return done.stdout

    def run_json(self, *arguments: str, node: str = "") -> Any:
        """Run a command with `--format json` and return the parsed output."""
        return json.loads(self.run_swarm(*arguments, "--format", "json", node=node or self.pick_manager(), show=False))

    def pick_manager(self) -> str:
        """Return the name of a manager that has not been killed."""
        return next(name for name in MANAGERS if name not in self.down and name in self.addresses)

    # --- nodes -----------------------------------------------------------------------------------------------------
    def start(self, name: str, token: str = "") -> None:
        """Start a demo node. The first node creates the cluster, and later nodes join it."""
        self.addresses[name] = f"127.0.0.1:{free_port(NODE_PORTS)}"
        options = ["--state-dir", str(self.directory / name), "--listen", self.addresses[name], "--hostname", name]
        options += ["--executor", "process", "--detach"]
        if token:
            self.run_swarm("join", self.addresses[MANAGERS[0]], *options, env={"SWARM_TOKEN": token})
        else:
            self.run_swarm("up", *options)
        self.seen[self.get_status(name)["pid"]] = name

    def start_nodes(self, names: Sequence[str], token: str) -> None:
        """Start nodes one after another."""
        for name in names:
            self.start(name, token)

    def restart(self, name: str) -> None:
        """Restart the daemon of a killed node from its state directory."""
        self.run_swarm("up", "--state-dir", str(self.directory / name), "--detach")
        self.down.discard(name)
        self.seen[self.get_status(name)["pid"]] = name

    def get_status(self, name: str) -> Any:
        """Return the parsed output of `swarm status` for a node."""
        return self.run_json("status", node=name)

    def kill_machine(self, name: str) -> None:
        """Kill a node and all its tasks at once, as if the machine lost power."""
        pids = [task["task"]["status"]["pid"] for task in self.run_json("task", "ls", "--node", name)]
        daemon = self.get_status(name)["pid"]
        self.down.add(name)
        os.kill(daemon, signal.SIGKILL)
        sessions = {session for session in map(_get_session_id, pids) if session}
        for pid, session in _iter_process_sessions():
            if session in sessions:
                os.kill(pid, signal.SIGKILL)

    # --- tasks -----------------------------------------------------------------------------------------------------
    def list_running_tasks(self) -> list[Any]:
        """Return the tasks of `web` whose desired and current state are both running."""
        views = self.run_json("svc", "ps", "web", "--running")
        for view in views:
            if view["task"]["status"]["pid"]:
                self.seen[view["task"]["status"]["pid"]] = f"task {view['task']['id']}"
        return [view for view in views if view["task"]["status"]["state"] == "running"]

    def wait_until(self, description: str, condition: Callable[[], bool]) -> float:
        """Wait until `condition` returns True, and return the elapsed seconds."""
        started_at = monotonic_seconds()
        wait, goal = WaitOptions(timeout_s=STEP_TIMEOUT_S, quiet=True), Goal("the demo", survives_interrupt=False)
        if not try_wait_for(
            poll_locally(condition, 0.1), lambda is_met: Done() if is_met else Pending(), wait, goal
        ).is_done:
            raise DemoFailed(f"timed out after {STEP_TIMEOUT_S:g} s waiting until {description}")
        return monotonic_seconds() - started_at


def _insert_socket_option(arguments: list[str], socket_option: list[str]) -> list[str]:
    """Insert the socket option before any `--` separator."""
    cut = arguments.index("--") if "--" in arguments else len(arguments)
    return arguments[:cut] + socket_option + arguments[cut:]


def _find_free_port_prefix() -> int:
    """Find ten consecutive free ports that differ only in their last digit, and return their common prefix."""
    for prefix in range(SERVICE_PORTS.start // 10, SERVICE_PORTS.stop // 10):
        if all(is_port_free(prefix * 10 + digit) for digit in range(10)):
            return prefix
    raise DemoFailed("cannot find ten consecutive free ports on loopback")


def _iter_process_sessions() -> Iterator[tuple[int, int]]:
    """Yield every process ID with its session."""
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            session = _get_session_id(int(entry.name))
            if session:
                yield int(entry.name), session


def _get_session_id(pid: int) -> int:
    """Return a process's session ID, or 0 if the process is gone or a zombie."""
    status = processes.stat(pid)
    return status.session if status is not None and status.is_alive else 0


def fetch_page(port: int) -> str:
    """Return the page served by the replica on `port`."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=5) as answer:
        text: str = answer.read().decode()
        return text.strip()


def print_heading(text: str) -> None:
    print(f"\n== {text}", flush=True)


def form_cluster(demo: Demo) -> None:
    """Start managers and workers, each in its own process."""
    print_heading("starting a cluster of three managers and two workers (five processes, mutual TLS)")
    demo.start(MANAGERS[0])
    manager_token = demo.run_swarm("token", "manager", "-q", node=MANAGERS[0]).strip()
    worker_token = demo.run_swarm("token", "worker", "-q", node=MANAGERS[0]).strip()
    pool = ThreadPoolExecutor(max_workers=2)
    try:
        for join in [
            pool.submit(demo.start_nodes, names, token)
            for names, token in ((MANAGERS[1:], manager_token), (WORKERS, worker_token))
        ]:
            join.result()
    finally:
        # Do not wait: if the demo is interrupted, cleanup kills the processes that these threads wait for.
        pool.shutdown(wait=False, cancel_futures=True)
    demo.wait_until("all nodes are ready", lambda: _count_ready_nodes(demo) == len(MANAGERS) + len(WORKERS))
    demo.run_swarm("node", "ls", node=demo.pick_manager())


def _count_ready_nodes(demo: Demo) -> int:
    return sum(view["node"]["status"]["state"] == "ready" for view in demo.run_json("node", "ls"))


def run_service(demo: Demo, port_prefix: int) -> None:
    """Run six replicas of a real HTTP server, one port per slot, on the workers."""
    print_heading(f"creating a service with {REPLICAS} replicas of a real HTTP server, one port per slot")
    arguments = ["svc", "create", "--name", "web", "--replicas", str(REPLICAS), "--constraint", "node.role==worker"]
    arguments += ["--replace-after", "1s", "--restart-delay", "0s", "--update-monitor", "1s", "--timeout", "30s"]
    for name, value in (
        ("SERVICE", "{{.Service.Name}}"),
        ("SLOT", "{{.Task.Slot}}"),
        ("NODE", "{{.Node.Hostname}}"),
        ("TASK", "{{.Task.ID}}"),
    ):
        arguments += ["--env", f"{name}={value}"]
    server = [sys.executable, "-m", "swarm.commands.local.demo_server", f"{port_prefix}{{{{.Task.Slot}}}}"]
    demo.run_swarm(*arguments, "--", *server, node=demo.pick_manager())
    demo.run_swarm("svc", "ps", "web", node=demo.pick_manager())
    fetch_replica_pages(demo, port_prefix, REPLICAS)


def fetch_replica_pages(demo: Demo, port_prefix: int, count: int) -> None:
    """Fetch a page from each replica."""
    print_heading("fetching a page from each replica")
    for view in sorted(demo.list_running_tasks(), key=lambda view: view["task"]["slot"]):
        slot = view["task"]["slot"]
        pages: list[str] = []
        demo.wait_until(f"slot {slot} answers", partial(_try_fetch_page, port_prefix * 10 + slot, pages))
        print(f"  http://127.0.0.1:{port_prefix}{slot}/  {pages[0]}")
        if f"web slot {slot} " not in pages[0]:
            raise DemoFailed(f"port {port_prefix}{slot} returned an unexpected page: {pages[0]}")
        count -= 1
    if count:
        raise DemoFailed(f"the service lacks {pluralize(count, 'replica')}")


def _try_fetch_page(port: int, pages: list[str]) -> bool:
    try:
        pages.append(fetch_page(port))
    except OSError:
        return False
    return True


def simulate_worker_loss(demo: Demo, port_prefix: int) -> None:
    """Kill a worker to simulate a power failure, and check that its tasks are restarted on other nodes."""
    lost = WORKERS[0]
    print_heading(f"{lost} loses power: its daemon and its tasks are killed")
    started_at = monotonic_seconds()
    demo.kill_machine(lost)
    demo.wait_until("all replicas run elsewhere", lambda: len(_list_tasks_on_other_nodes(demo, lost)) == REPLICAS)
    print(f"all {REPLICAS} replicas run again, none on {lost}, after {monotonic_seconds() - started_at:.2f} s")
    demo.run_swarm("svc", "ps", "web", "--running", node=demo.pick_manager())
    fetch_replica_pages(demo, port_prefix, REPLICAS)
    print_heading(f"{lost} does not come back: removing the node and its tasks")
    demo.run_swarm("node", "rm", "--force", lost, node=demo.pick_manager())
    if any(view["node"]["description"]["hostname"] == lost for view in demo.run_json("node", "ls")):
        raise DemoFailed(f"{lost} was removed and is still listed")


def _list_tasks_on_other_nodes(demo: Demo, lost_node: str) -> list[Any]:
    return [view for view in demo.list_running_tasks() if view["node_name"] != lost_node]


def simulate_leader_loss(demo: Demo) -> None:
    """Kill the leader, check that another manager accepts writes, and restart the killed manager."""
    nodes = demo.run_json("node", "ls")
    leader = next(view["node"]["description"]["hostname"] for view in nodes if view["leader"])
    print_heading(f"the leader, {leader}, is killed")
    before = {view["task"]["id"] for view in demo.list_running_tasks()}
    pid = demo.get_status(leader)["pid"]
    demo.down.add(leader)
    started_at = monotonic_seconds()
    os.kill(pid, signal.SIGKILL)
    demo.run_swarm("node", "update", WORKERS[1], "--label-add", "after=failover", node=demo.pick_manager())
    print(f"the next write was accepted after {monotonic_seconds() - started_at:.2f} s")
    if {view["task"]["id"] for view in demo.list_running_tasks()} != before:
        raise DemoFailed("tasks were moved when the leader was killed")
    print_heading(f"{leader} is restarted: it catches up and rejoins as a follower")
    demo.restart(leader)
    demo.wait_until("all managers are reachable", lambda: _count_reachable_managers(demo) == len(MANAGERS))
    demo.run_swarm("node", "ls", node=demo.pick_manager())


def _count_reachable_managers(demo: Demo) -> int:
    return sum(bool(view["leader"] or view["reachable"]) for view in demo.run_json("node", "ls"))


def scale_drain_and_remove(demo: Demo, port_prefix: int) -> None:
    """Scale the service, drain a worker, remove the service."""
    print_heading("scale")
    demo.run_swarm("svc", "scale", "web=8", "--timeout", "30s", node=demo.pick_manager())
    fetch_replica_pages(demo, port_prefix, 8)
    demo.run_swarm("svc", "scale", "web=3", "--timeout", "30s", node=demo.pick_manager())
    print_heading(f"{WORKERS[1]} is drained; the managers may run tasks too now")
    demo.run_swarm(
        "svc", "update", "web", "--constraint-rm", "node.role==worker", "--timeout", "30s", node=demo.pick_manager()
    )
    demo.run_swarm("node", "drain", WORKERS[1], "--timeout", "30s", node=demo.pick_manager())
    fetch_replica_pages(demo, port_prefix, 3)
    if any(view["node_name"] == WORKERS[1] for view in demo.list_running_tasks()):
        raise DemoFailed(f"{WORKERS[1]} is drained and still runs tasks")
    print_heading("remove")
    demo.run_swarm("svc", "rm", "web", "--timeout", "30s", node=demo.pick_manager())
    demo.run_swarm("svc", "ls", node=demo.pick_manager())


def stop_all_nodes(demo: Demo) -> None:
    """Stop every daemon gracefully, then check that no process is left."""
    print_heading("stop")
    for name in (*WORKERS, *reversed(MANAGERS)):
        if name not in demo.down and name in demo.addresses:
            demo.run_swarm("stop", node=name)
    leftover_processes = {pid: description for pid, description in demo.seen.items() if _get_session_id(pid)}
    if leftover_processes:
        raise DemoFailed(f"processes are still running: {leftover_processes}")
    print("no process is left")


@contextmanager
def clean_up_on_exit(demo: Demo) -> Iterator[None]:
    """On exit, kill everything the demo started and delete its files."""
    try:
        yield
        demo.raise_if_interrupted()
    except DemoInterrupted:
        raise
    except BaseException:
        _print_logs(demo)
        raise
    finally:
        _kill_demo_processes(demo)
        shutil.rmtree(demo.directory, ignore_errors=True)


def _kill_demo_processes(demo: Demo) -> None:
    """Kill every known process with its session, and every process that refers to the demo's directory.

    The second rule catches nodes that failed to start and were never recorded. This repeats until no process is left,
    since a command may have just started a daemon.
    """
    for number in TERMINATING_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    demo.is_over = True
    sessions = {session for pid in demo.seen if (session := _get_session_id(pid))}
    end = monotonic_seconds() + STEP_TIMEOUT_S
    while (pids := _find_leftover_processes(demo, sessions)) and monotonic_seconds() < end:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        sleep_blocking(0.05)


def _find_leftover_processes(demo: Demo, sessions: Set[int]) -> list[int]:
    mark = os.fsencode(demo.directory)
    return [
        pid
        for pid, session in list(_iter_process_sessions())
        if pid != os.getpid() and (session in sessions or mark in _read_cmdline_and_environ(pid))
    ]


def _read_cmdline_and_environ(pid: int) -> bytes:
    """Return a process's command line and environment, or empty bytes if it is gone or belongs to another user."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes() + Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:
        return b""


def _print_logs(demo: Demo) -> None:
    for log in sorted(demo.directory.glob("*/swarm.log")):
        sys.stderr.write(f"--- the end of {log.parent.name}'s log\n{log.read_text(errors='replace')[-3000:]}\n")


def main() -> None:
    """Run the whole demo, and exit with code 1 if a step fails."""
    demo = Demo(Path(tempfile.mkdtemp(prefix="swarm-demo-")))
    try:
        with clean_up_on_exit(demo):
            for number in TERMINATING_SIGNALS:
                if signal.getsignal(number) != signal.SIG_IGN:  # Respect ignored signals, as under nohup.
                    signal.signal(number, demo.handle_signal)
            prefix = _find_free_port_prefix()
            form_cluster(demo)
            run_service(demo, prefix)
            simulate_worker_loss(demo, prefix)
            simulate_leader_loss(demo)
            scale_drain_and_remove(demo, prefix)
            stop_all_nodes(demo)
    except (DemoFailed, subprocess.TimeoutExpired) as error:
        sys.stderr.write(f"\nthe demo failed: {error}\n")
        sys.exit(1)
    if demo.directory.exists():
        sys.exit(f"the demo failed: {demo.directory} was not deleted")
    took = monotonic_seconds() - demo.started_s
    print(f"\ndone in {took:.1f} s; nothing is left behind")
    if took > TOTAL_TIMEOUT_S:
        sys.exit(f"the demo failed: it took more than {TOTAL_TIMEOUT_S:g} s")


if __name__ == "__main__":
    main()
