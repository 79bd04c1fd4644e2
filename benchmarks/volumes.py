"""Measures the cost of an incremental copy of a 1 GB volume, when 0.2% of it has changed since the first copy.

python -m benchmarks.volumes

One process both sends and receives. Disks are shared, so CPU time is more meaningful than wall-clock time.
"""

from __future__ import annotations

import random
import tempfile
from pathlib import Path
from time import process_time, sleep

from benchmarks._scale import scaled
from swarm.ports.volumes.tree_copy import TreeSender
from swarm.ports.volumes.tree_receiver import TreeReceiver

FILES, FILE_BYTES, PAGE_BYTES = 16, scaled(60 << 20, 1 << 20), 8192
PAUSE_S = 1.2
"""Seconds to wait before each copy, because files modified within the last second are always reread."""


def main() -> None:
    """Copy, change some pages as a database does, and copy again."""
    draw = random.Random(1)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        here, there = Path(folder, "here"), Path(folder, "there")
        here.mkdir()
        there.mkdir()
        for number in range(FILES):
            (here / str(number)).write_bytes(draw.randbytes(FILE_BYTES))
        sender, receiver = TreeSender(here), TreeReceiver(there)
        for what in ("first copy", "0.2 % changed", "nothing changed"):
            sleep(PAUSE_S)
            began, size = process_time(), 0
            receiver.start_pass()
            for part in sender.generate_chunks(receiver.number):
                receiver.write(part)
                size += len(part)
            assert receiver.is_whole, "the pass came to its end"
            print(f"{what}: {size / 1e6:.1f} MB, {process_time() - began:.2f} s of processor time")
            if what == "first copy":
                for _ in range(FILES * FILE_BYTES // 500 // PAGE_BYTES):
                    with (here / str(draw.randrange(FILES))).open("r+b") as file:
                        file.seek(draw.randrange(FILE_BYTES // PAGE_BYTES) * PAGE_BYTES)
                        file.write(draw.randbytes(PAGE_BYTES))


if __name__ == "__main__":
    main()
