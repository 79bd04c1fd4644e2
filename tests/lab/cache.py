"""The lab's cache of Debian trees, images and packages. All checkouts share it, and SWARM_LAB moves it.

An entry's name includes a digest of its recipe. So an entry never changes once it is complete, and any number of
processes can use the cache at once. It is safe to delete the directory while no lab runs.
"""

from __future__ import annotations

import fcntl
import hashlib
import inspect
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.lab.host import ROOT, run_long

CACHE = Path(os.environ.get("SWARM_LAB", "/var/cache/swarm-lab")).absolute()
UNUSED_S_MAX = 3 * 24 * 3600
"""How long an entry outlives its last use, once another recipe has replaced it."""


def build_once(name: str, build: Callable[[Path], object], *inputs: object) -> Path:
    """Return the directory of an entry. If it is missing, `build` fills it first.

    The recipe is the source code of `build`, and `inputs`: other entries, the checkout's files and directories,
    functions, and plain values.
    """
    digest = hashlib.sha256(b"\0".join(map(_describe, (build, *inputs)))).hexdigest()[:12]
    entry = CACHE / "built" / name / digest
    stamp = entry.with_suffix(".used")
    with hold_lock(entry.parent / "lock"):
        if not (stamp.exists() and entry.exists()):
            print(f"building {entry}", file=sys.stderr, flush=True)
            for other in entry.parent.glob("*.used"):
                if other.stat().st_mtime < time.time() - UNUSED_S_MAX:
                    _remove(other.with_suffix(""))
            _remove(entry)
            entry.mkdir()
            build(entry)
        stamp.touch()
    return entry


@contextmanager
def hold_lock(path: Path, *, wait: bool = True) -> Iterator[None]:
    """Lock a file during the block. Without `wait`, raise `BlockingIOError` if it is already locked."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield


def _remove(entry: Path) -> None:
    entry.with_suffix(".used").unlink(missing_ok=True)
    run_long("rm", "-rf", "--one-file-system", str(entry))


def _describe(item: object) -> bytes:
    if callable(item):
        return inspect.getsource(item).encode()
    if not isinstance(item, Path) or item.is_relative_to(CACHE):
        return repr(item).encode()
    files = sorted(path for path in item.rglob("*") if path.is_file()) if item.is_dir() else [item]
    sources = (path for path in files if path.parent.name != "__pycache__")
    return b"\0".join(os.path.relpath(path, ROOT).encode() + path.read_bytes() for path in sources)
