"""Measures the daemon's CPU time, from /proc, for oversized input and long dependency chains on a real manager.

The targets: a rejection takes at most 100 ms, including decoding the request. A chain of 300 `--after` services costs
at most 15 times as much as a chain of 30, and a chain of 300 `=completed` jobs finishes.

python -m benchmarks.limits [refusals] [chains]
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from attrs import evolve

from benchmarks._scale import scaled
from swarm.model.specs import (
    ContainerSpec,
    CronSchedule,
    Dependency,
    Mount,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    RuntimeSpec,
    ServiceSpec,
    StartCondition,
    TaskSpec,
)
from swarm.runtime.errors import SwarmError
from swarm.testing.daemons import local_cluster
from swarm.wire.client import LocalClient
from swarm.wire.messages.control import CreateService

LENGTHS = scaled((30, 300), (2, 4))
REPETITIONS = scaled(5, 1)
TIMEOUT_S = 300.0
POLL_S = 0.02


def read_cpu_s(pid: int) -> float:
    """Return the processor time of a process's live threads. Unlike `stat`, `schedstat` counts nanoseconds."""
    total_ns = 0
    for path in Path(f"/proc/{pid}/task").glob("*/schedstat"):
        try:
            total_ns += int(path.read_text().split()[0])
        except OSError:
            continue  # the thread has just exited
    return total_ns / 1e9


def make_spec(runtime: RuntimeSpec, name: str = "big") -> ServiceSpec:
    """Return a service without replicas."""
    return ServiceSpec(name, TaskSpec(runtime), Replicated(0))


def list_oversized() -> Iterator[tuple[str, ServiceSpec]]:
    """Yield specs that must be refused, up to the 2 MiB that a request may have."""
    joins = ".Service.Name"
    for _ in range(8):
        joins = "(join " + joins + ' ""' * 11 + ")"
    plain = make_spec(ProcessSpec(("true",)))
    for what, env in (
        ("8 nested joins", ("A={{" + joins + "}}",)),
        ("1,000 placeholders of 200 operands", ("A={{or" + " .Task.ID" * 100 + ' ""' * 100 + "}}",) * 1000),
        ("10 variables of 30,000 fields", ("A={{" + " .a" * 30_000,) * 10),
        ("100,000 misspelled fields", ("A={{" + "".join(f" .ksaT{n}" for n in range(100)),) * 1000),
        ("a variable of 2 MB", ("A=" + "x" * 2_000_000,)),
        ("1.4 MB in 10,000 variables", tuple(f"A{n}=" + "x" * 135 for n in range(10_000))),
    ):
        yield what, make_spec(ProcessSpec(("true",), env=env))
    yield (
        "a schedule of 900 KB",
        evolve(plain, mode=ReplicatedJob(), schedule=CronSchedule("*," * 450_000 + "* 0 1 1 *")),
    )
    yield "a volume name of 100 KB", make_spec(ContainerSpec("a", mounts=(Mount("/a", "v" * 100_000),)))
    yield "700,000 host names", make_spec(ContainerSpec("a", hosts=("10.0.0.1" + " a" * 2000,) * 350))
    yield "50,000 labels", evolve(plain, labels={str(n): "" for n in range(50_000)})
    yield "50,000 ports", evolve(plain, ports=(Port(80),) * 50_000)
    yield "50,000 mounts", make_spec(ContainerSpec("a", mounts=(Mount("/"),) * 50_000))
    yield "2,000,000 mount options", make_spec(ContainerSpec("a", mounts=(Mount("/", options=("",) * 50_000),) * 40))


def measure_refusals() -> None:
    """Print the median and the highest cost of each refusal."""
    print(f"{'refused request':<40} {'median ms':>10} {'max ms':>8}")
    with local_cluster() as cluster:
        cluster.start("manager")
        pid = cluster.pid("manager")
        with LocalClient(cluster.socket("manager")) as client:
            client.ask(CreateService(make_spec(ProcessSpec(("true",)), "warm-up")), timeout_s=TIMEOUT_S)
            for what, spec in list_oversized():
                costs = []
                for _ in range(REPETITIONS):
                    before = read_cpu_s(pid)
                    try:
                        client.ask(CreateService(spec), timeout_s=TIMEOUT_S)
                    except SwarmError:
                        costs.append((read_cpu_s(pid) - before) * 1e3)
                    else:
                        raise AssertionError(f"{what}: the service was accepted")
                print(f"{what:<40} {median(costs):>10.0f} {max(costs):>8.0f}", flush=True)


def measure_chain(length: int, condition: StartCondition) -> tuple[float, float]:
    """Return the seconds for creating `s1` to `sN`, each after its predecessor, and for releasing them by creating `s0`."""
    is_job = condition is StartCondition.COMPLETED
    with local_cluster() as cluster:
        cluster.start("manager")
        pid, marker = cluster.pid("manager"), Path(cluster.socket("manager")).with_name("last-link-started")

        def make_link(number: int) -> CreateService:
            # The last task writes a file, so that waiting for it costs the daemon nothing.
            script = (f": >'{marker}'; " if number == length else "") + ("true" if is_job else "exec sleep 600")
            after = (Dependency(f"s{number - 1}", condition),) if number else ()
            task = TaskSpec(ProcessSpec(("sh", "-c", script)))
            return CreateService(
                ServiceSpec(f"s{number}", task, ReplicatedJob() if is_job else Replicated(1), after=after)
            )

        with LocalClient(cluster.socket("manager")) as client:
            began = read_cpu_s(pid)
            for number in range(1, length + 1):
                client.ask(make_link(number), timeout_s=TIMEOUT_S)
            time.sleep(scaled(1.0, 0.0))  # the last tasks become READY
            created = read_cpu_s(pid)
            client.ask(make_link(0), timeout_s=TIMEOUT_S)
            deadline = time.monotonic() + TIMEOUT_S
            while not marker.exists():
                assert time.monotonic() < deadline, "the chain is stuck"
                time.sleep(POLL_S)
            return created - began, read_cpu_s(pid) - created


def measure_chains() -> None:
    """Print the cost of a short and a long chain, and their ratio."""
    for condition in (StartCondition.STARTED, StartCondition.COMPLETED):
        costs = [measure_chain(length, condition) for length in LENGTHS]
        for phase, short, long in zip(("create", "release"), *costs, strict=True):
            figures = f"{LENGTHS[0]} links {short:.2f} s, {LENGTHS[1]} links {long:.2f} s"
            print(f"--after ={condition:<10} {phase:<8} {figures}: {long / short:.1f} times", flush=True)


def main() -> None:
    """Run the parts that are named, or both."""
    parts = {"refusals": measure_refusals, "chains": measure_chains}
    for name in sys.argv[1:] or parts:
        parts[name]()


if __name__ == "__main__":
    main()
