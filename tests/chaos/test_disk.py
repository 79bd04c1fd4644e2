"""Tests a manager with a bad disk: the disk is full, or bytes of its log are flipped or truncated while the daemon is down.

Unacknowledged writes may be dropped. Any other corruption makes the daemon refuse to start, with a message that names
the file and the remedy. The remedy must work: the other managers carry on, and the member rejoins empty and receives
everything from them.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

from swarm.runtime.errors import SwarmError
from swarm.testing.daemons import wait_until
from swarm.wire.messages.control import CreateService, ListServices
from tests.chaos.clients import make_idle_spec
from tests.chaos.cluster import ChaosCluster, get_state_path

LEADER_TRIES = 3
ANSWER_S = 10.0
pytestmark = pytest.mark.chaos


def write(three: ChaosCluster, node: str, names: list[str]) -> None:
    """Make one acknowledged write per name, by creating a service with that name."""
    for name in names:
        three.ask(node, CreateService(make_idle_spec(name)))


def list_service_names(three: ChaosCluster, node: str, stale: bool = False) -> set[str]:
    return {view.service.spec.name for view in three.ask(node, ListServices(stale=stale))}


def has_services(three: ChaosCluster, node: str, names: set[str]) -> bool:
    """Return True if this manager's local state contains the services. A manager that is still starting has no state yet."""
    try:
        return names <= list_service_names(three, node, stale=True)
    except SwarmError:
        return False


def flip(path: Path, share: float) -> None:
    """Flip one bit in the byte that lies the fraction `share` into the file."""
    data = bytearray(path.read_bytes())
    data[int(len(data) * share)] ^= 0x10
    path.write_bytes(bytes(data))


def get_log_files(three: ChaosCluster, node: str) -> tuple[Path, Path]:
    """Return the paths of the log database and its write-ahead log."""
    return get_state_path(three, node, "raft", "log.db"), get_state_path(three, node, "raft", "log.db-wal")


def attempt_restart(three: ChaosCluster, node: str) -> tuple[int, str]:
    """Attempt a start that is expected to be refused, and return its exit code and stderr."""
    done = three.attempt_up(node)
    return done.returncode, done.stderr


def test_torn_last_write_is_dropped_and_recovered_from_other_managers(three: ChaosCluster) -> None:
    write(three, "m1", [f"torn-{number}" for number in range(5)])
    wait_until(lambda: has_services(three, "m2", {"torn-4"}), "m2 has them")
    three.kill("m2")
    _, wal = get_log_files(three, "m2")
    size = wal.stat().st_size
    assert size > 4096, "the last writes are in the write-ahead log"
    with wal.open("r+b") as file:
        file.truncate(size - 100)
    three.restart("m2")
    expected = {f"torn-{number}" for number in range(5)}
    wait_until(lambda: has_services(three, "m2", expected), "m2 has all again")
    assert expected <= list_service_names(three, "m2")


@pytest.mark.parametrize("share", [0.3, 0.7])
def test_corrupt_log_is_rejected_with_a_remedy_that_works(three: ChaosCluster, share: float) -> None:
    names = [f"flip-{int(share * 10)}-{number}" for number in range(8)]
    write(three, "m1", names)
    wait_until(lambda: has_services(three, "m2", set(names)), "m2 has them")
    three.kill("m2")
    _, wal = get_log_files(three, "m2")
    flip(wal, share)
    code, said = attempt_restart(three, "m2")
    assert code == 1, said
    assert "is damaged" in said and "log.db" in said
    assert "node rm" in said and "join it again" in said
    assert "Traceback" not in said
    before = list_service_names(three, "m1")
    assert set(names) <= before, "the others have everything and carry on"
    write(three, "m1", [f"without-m2-{int(share * 10)}"])
    # Apply the remedy that the message describes.
    three.remove("m2")
    three.erase("m2")
    three.join_again("m2", "manager")
    missed = f"without-m2-{int(share * 10)}"
    wait_until(lambda: has_services(three, "m2", before | {missed}), "m2 has all again")
    wait_until(lambda: sum(view.reachable for view in three.status("m1").members) == 3, "three members again")


@pytest.mark.needs("netns", "tmpfs")
def test_manager_with_full_disk_blocks_no_others_and_catches_up_later(three: ChaosCluster) -> None:
    for _ in range(LEADER_TRIES):
        if (leader := three.leader()) in (None, "m3"):
            break
        three.pause(str(leader))
        wait_until(lambda: three.leader_of("m3") not in (None, leader), "another one leads")
        three.resume(str(leader))
    three.fill_disk("m3")
    names = {f"full-{number}" for number in range(20)}
    try:
        # The first write may reach a leader that cannot write. That leader fails it quickly and hands over leadership.
        with suppress(SwarmError):
            three.ask("m1", CreateService(make_idle_spec("full-first")), ANSWER_S)
        write(three, "m1", sorted(names))
        assert names <= list_service_names(three, "m1")
        wait_until(
            lambda: "is full" in three.local.log("m3") or not has_services(three, "m3", names),
            "it is behind, or says so",
        )
    finally:
        three.free_disk("m3")
    assert three.running("m3"), three.logs()
    wait_until(lambda: has_services(three, "m3", names), "m3 has all")
