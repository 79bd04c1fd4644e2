"""Measures the process executor's start latency and its memory overhead per running task.

`python -m benchmarks.process_executor`: each round starts `sleep` both directly (with `subprocess.Popen`, which also
returns after the exec) and as a task (with its record, supervising shell, output files and cgroup). It prints the
median and p99 in milliseconds, then the memory of the supervising shells (PSS, in kilobytes). Only the IDs are random.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from pathlib import Path

import trio

from benchmarks._scale import scaled
from swarm.executors.base import Workload
from swarm.executors.process import ProcessExecutor
from swarm.executors.process.record import parse_record
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.ports.entropy import SystemEntropy

ROUNDS = scaled(200, 5)
WARM_UP = scaled(20, 1)
COMMAND = ("sleep", "1000")


def time_bare_start() -> float:
    """Return the seconds that it takes to start the command without the executor."""
    began = time.perf_counter()
    child = subprocess.Popen(COMMAND, stdin=subprocess.DEVNULL, start_new_session=True)
    took = time.perf_counter() - began
    child.kill()
    child.wait()
    return took


def make_workload(ids: SystemEntropy) -> Workload:
    """Return the workload of a new task."""
    spec = ServiceSpec("bench", TaskSpec(ProcessSpec(COMMAND)))
    return Workload(TaskId(ids.new()), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n"), "here", spec)


def read_shell_memory(directory: str, task: Workload) -> int:
    """Return the proportional set size (PSS) of the task's shell, in kilobytes."""
    shell = parse_record(Path(directory, task.task_id, "record").read_bytes()).shell
    assert shell is not None
    text = Path(f"/proc/{shell.pid}/smaps_rollup").read_text()
    return int(next(line.split()[1] for line in text.splitlines() if line.startswith("Pss:")))


def show(name: str, seconds: list[float]) -> float:
    """Print the median and p99, and return the median."""
    seconds = sorted(seconds[WARM_UP:])
    median = seconds[len(seconds) // 2]
    print(f"{name:5} median {median * 1e3:6.2f} ms  p99 {seconds[int(len(seconds) * 0.99)] * 1e3:6.2f} ms")
    return median


async def main() -> None:
    """Run all measurements."""
    ids = SystemEntropy()
    with tempfile.TemporaryDirectory() as directory:
        executor = ProcessExecutor(directory, env=os.environ)
        times: dict[str, list[float]] = {"bare": [], "task": []}
        memory: list[int] = []
        for number in range(ROUNDS):
            times["bare"].append(time_bare_start())
            task = make_workload(ids)
            controller = executor.controller(task)
            await controller.prepare()
            began = time.perf_counter()
            await controller.start()
            times["task"].append(time.perf_counter() - began)
            if number % 20 == 0:
                memory.append(read_shell_memory(directory, task))
            await controller.remove()
        ratio = show("task", times["task"]) / show("bare", times["bare"])
        print(f"ratio {ratio:.1f}; shell {sorted(memory)[len(memory) // 2]} kB (PSS)")


if __name__ == "__main__":
    trio.run(main)
