"""Runs the snapshots of `benchmarks.many_files`, with whichever `swarm` is first on the module path.

It uses only functions that every release has. After a first pass over the directory in its argument, it takes one snapshot
for each line of its input. It prints the elapsed and the processor seconds of each.
"""

from __future__ import annotations

import math
import sys
import time
from collections import deque
from pathlib import Path

from swarm.ports.volumes.replica_records import capture_snapshots
from swarm.ports.volumes.tree_copy import TreeSender


def main() -> None:
    root = Path(sys.argv[1])
    sender = TreeSender(root)
    began = time.monotonic(), time.process_time()
    deque(sender.generate_chunks(0), maxlen=0)
    print(time.monotonic() - began[0], time.process_time() - began[1], flush=True)
    for _ in sys.stdin:
        began = time.monotonic(), time.process_time()
        (snapshot,) = capture_snapshots([sender], root.parent, math.inf)
        seconds = time.monotonic() - began[0], time.process_time() - began[1]
        deque(snapshot.generate_chunks(), maxlen=0)
        assert not sender.sent, "no file has changed"
        print(*seconds, flush=True)


if __name__ == "__main__":
    main()
