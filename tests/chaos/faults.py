"""Injects faults whose kind, target and duration are drawn from a seed. Every kind occurs once before any repeats, and
at most two are active at a time.

Each kind is a function that injects the fault and returns a function that heals it. Faults change the cluster only
through `ChaosCluster` and its network. A manager that leaves or loses its log needs the other managers to agree, so
such faults never overlap with another, or with the recovery from another.
"""

from __future__ import annotations

import random
import re
import shutil
import time
from collections import Counter
from collections.abc import Callable
from typing import Final, TypeAlias

from tests.chaos.cluster import ChaosCluster, get_state_path

Heal: TypeAlias = Callable[[], None]
Kind: TypeAlias = Callable[["Faults"], tuple[str, Heal]]

LENGTH_S: Final = (0.3, 3.0)
CALM_S: Final = (0.3, 1.5)
LEADER_SHARE: Final = 0.5
"""The probability that a fault that targets a manager picks the leader."""
SKEW_S_MAX: Final = 1800.0
"""The maximum clock skew. It is half of the certificates' backdating, because OpenSSL reads the host's clock and not
the skewed one.
"""
PROGRESS_S: Final = 15.0
LOG_FILES: Final = ("log.", "snapshot-")
BLOCK_BYTES: Final = 4096
MANAGER_FILES: Final = ("raft", "pki")
AGE_S: Final = (0.5, 3.0)


class Faults:
    """An injector of random faults into a cluster. The node `spared` is never a direct target."""

    def __init__(
        self, cluster: ChaosCluster, seed: int, spared: str = "", tell: Callable[[str], None] = lambda text: None
    ) -> None:
        self.cluster = cluster
        self._tell = tell
        self._told_at = time.monotonic()
        self.random = random.Random(seed)
        self.counts: Counter[str] = Counter()
        self.story: list[str] = []
        self.spared = spared
        self._started_at = time.monotonic()
        self._bag: list[str] = []
        self._last = ""

    @property
    def kinds(self) -> dict[str, Kind]:
        """The kinds of faults that are possible on this machine."""
        found: dict[str, Kind] = {**PLAIN, **ALONE}
        if self.cluster.network is not None:
            found |= NETWORK
        if self.cluster.small_disks:
            found |= DISK
        return found

    def run(self, seconds: float) -> None:
        """Inject faults for `seconds`, sometimes two at once, and heal all of them before returning."""
        self._started_at = self._told_at = time.monotonic()
        end = self._started_at + seconds
        while time.monotonic() < end:
            healing = [self.begin()]
            time.sleep(self.random.uniform(*LENGTH_S))
            if self.random.random() < 0.3 and self._last not in ALONE:
                healing.append(self.begin(beside=True))
                time.sleep(self.random.uniform(*LENGTH_S))
            for heal in healing:
                heal()
            self._progress(end)
            time.sleep(self.random.uniform(*CALM_S))

    def _progress(self, end: float) -> None:
        """Print a progress line at regular intervals."""
        now = time.monotonic()
        if now - self._told_at >= PROGRESS_S or now >= end:
            self._told_at = now
            length = end - self._started_at
            count = sum(self.counts.values())
            self._tell(f"{now - self._started_at:.0f} of {length:.0f} s: {count} faults, the last: {self._last}")

    def begin(self, beside: bool = False) -> Heal:
        """Inject one fault and return the function that heals it. With `beside`, another fault is active, so exclusive
        kinds are skipped.
        """
        if not self._bag or (beside and set(self._bag) <= set(ALONE)):
            more = sorted(self.kinds)
            self.random.shuffle(more)
            self._bag = [*more, *self._bag]
        at = max(at for at, name in enumerate(self._bag) if not (beside and name in ALONE))
        name = self._bag.pop(at)
        self._last = name
        if name in ALONE:
            self.cluster.wait_for_all_voters()
        about, heal = self.kinds[name](self)
        self.counts[name] += 1
        self._say(f"{name}: {about}")

        def healed() -> None:
            heal()
            self._say(f"healed {name}: {about}")

        return healed

    # --- target selection ------------------------------------------------------------------------------------------------
    def manager(self) -> str:
        """Return a random running manager, often the leader."""
        leader = self.cluster.leader() if self.random.random() < LEADER_SHARE else None
        running = [name for name in self.cluster.managers if self.cluster.running(name)]
        return leader if leader in running and leader is not None else self.random.choice(running)

    def worker(self) -> str:
        """Return a random worker other than the spared one."""
        return self.random.choice([name for name in self.cluster.workers if name != self.spared])

    def _say(self, text: str) -> None:
        self.story.append(f"{time.monotonic() - self._started_at:6.1f} s  {text}")


def _kill(faults: Faults, name: str) -> tuple[str, Heal]:
    if not faults.cluster.running(name):
        return f"{name} is killed already", _heal_nothing
    faults.cluster.kill(name)
    return name, lambda: faults.cluster.restart(name)


def _pause(faults: Faults, name: str) -> tuple[str, Heal]:
    if not faults.cluster.running(name):
        return f"{name} is killed already", _heal_nothing
    pid = faults.cluster.pid(name)
    faults.cluster.pause(name)

    def resume() -> None:
        if faults.cluster.running(name) and faults.cluster.pid(name) == pid:
            faults.cluster.resume(name)

    return name, resume


def _isolate(faults: Faults) -> tuple[str, Heal]:
    name = faults.manager()
    faults.cluster.isolate(name, faults.cluster.nodes)
    return f"{name} from all", faults.cluster.heal


def _split_managers(faults: Faults) -> tuple[str, Heal]:
    """Partition one manager from the other managers. The workers can still reach all of them."""
    name = faults.manager()
    faults.cluster.isolate(name, faults.cluster.managers)
    return f"{name} from the managers", faults.cluster.heal


def _split_all_managers(faults: Faults) -> tuple[str, Heal]:
    names = faults.cluster.managers
    for at, name in enumerate(names):
        faults.cluster.isolate(name, names[at + 1 :])
    return "every manager from every other", faults.cluster.heal


def _block_inbound(faults: Faults) -> tuple[str, Heal]:
    name = faults.manager()
    for other in faults.cluster.managers:
        if other != name:
            faults.cluster.drop(other, name)
    return f"{name} hears no manager", faults.cluster.heal


def _block_outbound(faults: Faults) -> tuple[str, Heal]:
    name = faults.manager()
    for other in faults.cluster.managers:
        if other != name:
            faults.cluster.drop(name, other)
    return f"no manager hears {name}", faults.cluster.heal


def _fill(faults: Faults) -> tuple[str, Heal]:
    name = sorted(faults.cluster.small_disks)[0]
    if not faults.cluster.running(name):
        return f"{name} is killed already", _heal_nothing  # it could not restart while the disk is full
    faults.cluster.fill_disk(name)
    return name, lambda: faults.cluster.free_disk(name)


def _skew_clock(faults: Faults) -> tuple[str, Heal]:
    name = faults.random.choice([name for name in faults.cluster.nodes if name != faults.spared])
    skew_s = faults.random.uniform(-SKEW_S_MAX, SKEW_S_MAX)
    faults.cluster.set_clock(name, skew_s)
    return f"{name} by {skew_s:.0f} s", lambda: faults.cluster.set_clock(name, 0.0)


def _restart(faults: Faults) -> tuple[str, Heal]:
    name = faults.manager()
    if name in faults.cluster.paused:
        return f"{name} hears no signal", _heal_nothing
    faults.cluster.stop(name)
    return name, lambda: faults.cluster.restart(name)


# --- membership faults: no other fault is active meanwhile, so the remaining managers can agree ----------------------
def _demote(faults: Faults) -> tuple[str, Heal]:
    name = faults.manager()
    faults.cluster.demote(name)
    return name, lambda: faults.cluster.promote(name)


def _leave(faults: Faults) -> tuple[str, Heal]:
    name = faults.manager()
    faults.cluster.leave(name)
    return name, lambda: faults.cluster.join_again(name, "manager")


def _lose(faults: Faults) -> tuple[str, Heal]:
    name = faults.manager()
    faults.cluster.kill(name)
    return name, lambda: _replace(faults, name)


def _corrupt_log(faults: Faults) -> tuple[str, Heal]:
    """Corrupt one of a manager's log files: flip a bit, truncate it, or zero a block or part of one."""
    cluster, name, draw = faults.cluster, faults.manager(), faults.random
    cluster.kill(name)
    files = [path for path in get_state_path(cluster, name, "raft").iterdir() if path.name.startswith(LOG_FILES)]
    path = draw.choice(sorted(path for path in files if path.stat().st_size))
    data = bytearray(path.read_bytes())
    at, kind = draw.randrange(len(data)), draw.choice(("a bit", "its end", "a block", "a part of a block"))
    if kind == "a bit":
        data[at] ^= 1 << draw.randrange(8)
    elif kind == "its end":
        del data[at:]
    else:
        start, end = at - at % BLOCK_BYTES * (kind == "a block"), min(at - at % BLOCK_BYTES + BLOCK_BYTES, len(data))
        data[start:end] = bytes(end - start)
    path.write_bytes(data)
    return f"{name}: {path.name} has lost {kind} at {at}", lambda: _start_or_replace(faults, name)


def _revert_disk(faults: Faults) -> tuple[str, Heal]:
    """Revert a manager's files to their state of a few seconds ago, like a virtual machine that is restored from a
    snapshot.
    """
    cluster, name = faults.cluster, faults.manager()
    home, image = get_state_path(cluster, name), get_state_path(cluster, f"{name}.image")
    cluster.kill(name)
    for part in MANAGER_FILES:
        shutil.copytree(home / part, image / part)
    cluster.restart(name)
    time.sleep(faults.random.uniform(*AGE_S))
    cluster.kill(name)
    for part in MANAGER_FILES:
        shutil.rmtree(home / part)
        shutil.move(image / part, home / part)
    return name, lambda: _start_or_replace(faults, name)


def _start_or_replace(faults: Faults, name: str) -> None:
    """Start a manager, or replace it if it refuses to start. It must then report that its log cannot be trusted, and
    what to do.
    """
    started = faults.cluster.attempt_up(name)
    if started.returncode:
        # The lost part may have contained all of a young log.
        assert re.search("is damaged.*join it again|Raft log is missing.*join again", started.stderr), started.stderr
        faults.counts["refused a damaged log"] += 1
        _replace(faults, name)


def _replace(faults: Faults, name: str) -> None:
    """Replace a permanently lost manager as an operator would: remove it, reinstall its machine, and join it again."""
    faults.cluster.remove(name)
    faults.cluster.erase(name)
    faults.cluster.join_again(name, "manager")


def _heal_nothing() -> None:
    """Do nothing, for a fault that needs no healing."""


PLAIN: Final[dict[str, Kind]] = {
    "kill a manager": lambda faults: _kill(faults, faults.manager()),
    "kill a worker": lambda faults: _kill(faults, faults.worker()),
    "pause a manager": lambda faults: _pause(faults, faults.manager()),
    "pause a worker": lambda faults: _pause(faults, faults.worker()),
    "restart a manager": _restart,
    "a clock jumps": _skew_clock,
}
ALONE: Final[dict[str, Kind]] = {
    "demote and promote a manager": _demote,
    "a manager leaves and joins": _leave,
    "lose a manager for good": _lose,
    "damage a log": _corrupt_log,
    "set a disk back": _revert_disk,
}
NETWORK: Final[dict[str, Kind]] = {
    "cut off a manager": _isolate,
    "part the managers": _split_managers,
    "part all managers": _split_all_managers,
    "deafen a manager": _block_inbound,
    "mute a manager": _block_outbound,
}
DISK: Final[dict[str, Kind]] = {"fill a disk": _fill}
