"""Measures how long a snapshot pauses a service whose volume has many files, none of which has changed.

python -m benchmarks.many_files [FILES] [--against CHECKOUT]
python -m benchmarks.many_files [FILES] --cluster

The first form times the work during the pause, without its limit and without the engine's calls, for one flat directory and
for a deep tree. With `--against`, the code in another checkout takes turns on the same files.

The second form requires root. It backs up, exports, copies, moves and restores such a volume on two real nodes.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks._isolation import build_isolated_command
from benchmarks._many_files_trees import SHAPES, create_files
from benchmarks._scale import scaled

FILES = scaled(100_000, 200)
ROUNDS = scaled(7, 1)
SETTLE_S = 1.2
"""Seconds to wait before the first pass, because files modified within the last second are always reread."""
CHECKOUT = Path(__file__).resolve().parents[1]


def read_seconds(process: subprocess.Popen[str]) -> tuple[float, float]:
    """Return the elapsed and the processor seconds of the next pass of `_many_files_pause.py`."""
    assert process.stdout is not None
    elapsed_s, processor_s = map(float, process.stdout.readline().split())
    return elapsed_s, processor_s


def measure_pauses(root: Path, checkouts: list[Path]) -> None:
    """Print the first pass and the pauses of each checkout, and the ratio of the pauses if there are two."""
    command = [sys.executable, str(CHECKOUT / "benchmarks/_many_files_pause.py"), str(root)]
    with ExitStack() as stack:
        processes, pauses = [], [list[tuple[float, float]]() for _ in checkouts]
        for checkout in checkouts:
            environment = os.environ | {"PYTHONPATH": str(checkout)}
            process = subprocess.Popen(
                command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
            processes.append(stack.enter_context(process))
            print(f"  {checkout}: the sender's first pass takes {read_seconds(process)[0]:.1f} s", flush=True)
        for _ in range(ROUNDS):
            for process, seconds in zip(processes, pauses, strict=True):
                print(file=process.stdin, flush=True)
                seconds.append(read_seconds(process))
    medians = [[statistics.median(column) for column in zip(*seconds, strict=True)] for seconds in pauses]
    for checkout, seconds, (elapsed_s, processor_s) in zip(checkouts, pauses, medians, strict=True):
        print(
            f"  {checkout}: pause median {elapsed_s:.2f} s, worst {max(seconds)[0]:.2f} s, processor {processor_s:.2f} s"
        )
    if len(medians) == 2:
        elapsed, processor = (ours / theirs for ours, theirs in zip(*medians, strict=True))
        print(f"  ratio of the pauses: {elapsed:.2f}, and {processor:.2f} in processor time", flush=True)


def main() -> None:
    """Create each kind of tree, and measure it."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", type=int, nargs="?", default=FILES)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT")
    parser.add_argument("--cluster", action="store_true")
    arguments = parser.parse_args()
    if arguments.against and not (arguments.against / "swarm/__init__.py").is_file():
        parser.error(f"{arguments.against} is not a checkout")
    if arguments.cluster:
        with tempfile.TemporaryDirectory(prefix="swarm-", dir="/var/tmp") as folder:
            command = build_isolated_command("benchmarks._many_files_cluster", str(arguments.files), folder)
            sys.exit(subprocess.run(command, check=False).returncode)
    for shape, description in SHAPES.items():
        with tempfile.TemporaryDirectory(prefix="swarm-", dir="/var/tmp") as folder:
            create_files(Path(folder, "volume"), shape, arguments.files)
            time.sleep(SETTLE_S)
            print(f"{arguments.files:,} files, {description}, {ROUNDS} rounds, load {os.getloadavg()[0]:.1f}")
            checkouts = [CHECKOUT, arguments.against.resolve()] if arguments.against else [CHECKOUT]
            measure_pauses(Path(folder, "volume"), checkouts)


if __name__ == "__main__":
    main()
