"""Tests the building blocks of the process executor: records, /proc stat lines, signals and cgroups."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.process.record import parse_record
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.ports.system import accounts, cgroups, processes
from swarm.ports.system.cgroups import (
    CgroupHierarchy,
    CgroupLimits,
    CgroupParent,
    list_candidate_parents,
    parse_hierarchies,
)
from swarm.ports.system.processes import ProcessId, parse_signal, parse_stat

STAT = "4242 (a) b (c) S 1 4000 4001 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 987654 1 2"


def test_stat_line_with_parentheses_in_name_is_parsed() -> None:
    found = parse_stat(STAT)
    assert (found.id, found.state, found.group, found.session) == (ProcessId(4242, 987654), "S", 4000, 4001)
    assert found.is_alive
    assert not parse_stat(STAT.replace(" S ", " Z ")).is_alive
    assert not found.is_kernel
    assert parse_stat("2 (kthreadd) S 0 0 0 0 -1 2129984 0 0 0 0 0 0 0 0 20 0 1 0 14 0").is_kernel


@given(st.text(max_size=60))
def test_arbitrary_text_is_parsed_as_stat_line_or_rejected(text: str) -> None:
    try:
        parse_stat(text)
    except ValueError as refused:
        assert "not a process status line" in str(refused)


def test_record_is_parsed() -> None:
    assert not parse_record(b"").was_started
    record = parse_record(f"boot a\nboot b\nshell {STAT}\nchild {STAT}\nexit 3\n".encode())
    assert record.boot == "b"
    assert record.shell == record.child == ProcessId(4242, 987654)
    assert record.compute_exit_status("b").code == 3
    assert record.get_shell_for_boot("b") == ProcessId(4242, 987654)
    assert record.get_shell_for_boot("a") is None


@given(st.integers(0, 200))
def test_torn_record_yields_only_complete_lines(cut: int) -> None:
    whole = f"boot a\nshell {STAT}\nchild {STAT}\nexit 3\n".encode()
    record = parse_record(whole[:cut])
    lines = whole[:cut].count(b"\n")
    assert (record.boot == "a") == (lines >= 1)
    assert record.was_started == (lines >= 2)
    assert (record.child is not None) == (lines >= 3)
    assert (record.exit_code == 3) == (lines >= 4)


def test_record_reports_exec_failure() -> None:
    assert "interpreter" in parse_record(b"failed 127\nexit 127\n").failure
    assert "permission" in parse_record(b"failed 126\n").failure
    assert parse_record(b"failed 126 Permission denied\n").failure == "Permission denied"


@pytest.mark.parametrize(
    ("name", "number"),
    [
        ("SIGTERM", 15),
        ("term", 15),
        ("9", 9),
        (" SIGUSR1 ", signal.SIGUSR1),
        ("RTMIN+3", signal.SIGRTMIN + 3),
        ("RTMAX-3", signal.SIGRTMAX - 3),
    ],
)
def test_signal_names_are_resolved(name: str, number: int) -> None:
    assert parse_signal(name) == number


@pytest.mark.parametrize("name", ["", "0", "99", "SIGNOPE", "SIG", "RTMIN+999", "-9"])
def test_unknown_signal_names_are_rejected(name: str) -> None:
    with pytest.raises(ValueError, match="unknown signal"):
        parse_signal(name)


def test_accounts_are_resolved_by_name_or_id() -> None:
    root = accounts.resolve_account("root")
    assert (root.user_id, root.group_id, root.home) == (0, 0, "/root")
    assert accounts.resolve_account("0") == root
    assert accounts.resolve_account("54321:99").groups == (99,)
    for text in ("54321", "no-such-user", "root:no-such-group", ""):
        with pytest.raises(accounts.AccountError):
            accounts.resolve_account(text)


# --- control groups -----------------------------------------------------------------------------------------------------
HYBRID = """\
31 24 0:27 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755
32 31 0:28 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu
33 31 0:29 /outer /sys/fs/cgroup/memory rw,relatime shared:3 - cgroup cgroup rw,memory
34 31 0:30 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,name=systemd
35 31 0:31 / /sys/fs/cgroup/uni\\040fied rw,relatime - cgroup2 cgroup2 rw
"""


def test_cgroup_parent_candidates_on_hybrid_hierarchy() -> None:
    """The root comes first, since it does not depend on who starts the node. If only a subtree is visible, the node's
    own cgroup is used.
    """
    own = "5:name=systemd:/\n4:memory:/outer/inner\n1:cpu:/sshd\n0::/mine\n"
    assert tuple(map(list_candidate_parents, parse_hierarchies(HYBRID, own))) == (
        (
            CgroupParent("/sys/fs/cgroup/uni fied", 2, frozenset()),
            CgroupParent("/sys/fs/cgroup/uni fied/mine", 2, frozenset()),
        ),
        (
            CgroupParent("/sys/fs/cgroup/cpu", 1, frozenset({"cpu"})),
            CgroupParent("/sys/fs/cgroup/cpu/sshd", 1, frozenset({"cpu"})),
        ),
        (CgroupParent("/sys/fs/cgroup/memory/inner", 1, frozenset({"memory"})),),
    )


def test_host_without_cgroups_has_no_hierarchies() -> None:
    assert parse_hierarchies("21 1 8:1 / / rw - ext4 /dev/sda1 rw\n", "") == ()


UNIFIED = "35 31 0:31 / /sys/fs/cgroup rw,relatime - cgroup2 cgroup2 rw\n"


def candidates(own: str) -> list[str]:
    (hierarchy,) = parse_hierarchies(UNIFIED, f"0::{own}\n")
    return [home.directory.removeprefix("/sys/fs/cgroup") for home in list_candidate_parents(hierarchy)]


def test_systemd_service_cgroup_is_never_subdivided() -> None:
    """Otherwise systemd could not restart the service. The highest cgroup that a user can write to is that of the
    user's own systemd.
    """
    user = "/user.slice/user-1000.slice/user@1000.service"
    assert candidates(f"{user}/app.slice/swarm.service") == [
        "",
        "/user.slice",
        "/user.slice/user-1000.slice",
        user,
        f"{user}/app.slice",
    ]
    assert candidates("/system.slice/swarm.service/node")[-2:] == [
        "/system.slice/swarm.service",
        "/system.slice/swarm.service/node",
    ]
    assert candidates("/") == [""]


def test_node_capacity_is_limited_by_ancestor_cgroups(tmp_path: Path) -> None:
    top, slice, unit = (str(tmp_path), f"{tmp_path}/s", f"{tmp_path}/s/u")
    os.makedirs(unit)
    for path, text in {
        f"{slice}/cpu.max": "150000 100000\n",
        f"{unit}/cpu.max": "max 100000\n",
        f"{slice}/memory.max": "4096\n",
        f"{unit}/memory.max": "8192\n",
    }.items():
        Path(path).write_text(text)
    assert cgroups.read_own_limits((CgroupHierarchy(2, frozenset(), (top, slice, unit), True),)) == (
        1_500_000_000,
        4096,
    )
    for name, text in {"cpu.cfs_quota_us": "-1", "cpu.cfs_period_us": "100000", "memory.limit_in_bytes": "9"}.items():
        Path(top, name).write_text(text)
    assert cgroups.read_own_limits((CgroupHierarchy(1, frozenset(), (top,), True),)) == (0, 9)


def test_unenforceable_limits_are_reported() -> None:
    group = cgroups.create_task_cgroups((), "task", CgroupLimits(nano_cpus=1, memory_bytes=1))
    assert group.directories == ()
    assert [text.partition(":")[0] for text in group.unenforced] == ["cpu", "memory"]


def test_no_cgroup_is_created_without_limits(tmp_path: Path) -> None:
    assert (
        cgroups.create_task_cgroups((make_fake_cgroup_v2(tmp_path),), "task", CgroupLimits()) == cgroups.TaskCgroups()
    )


def make_fake_cgroup_v2(directory: Path) -> CgroupParent:
    """Create files that imitate a delegated cgroup v2 directory, which not every test host has."""
    (directory / "cgroup.subtree_control").touch()
    return CgroupParent(str(directory), 2, frozenset({"cpu", "memory", "pids"}))


def test_cgroup_v2_limits_are_written(tmp_path: Path) -> None:
    group = cgroups.create_task_cgroups(
        (make_fake_cgroup_v2(tmp_path),), "task", CgroupLimits(nano_cpus=1_500_000_000, memory_bytes=1 << 20, pids=7)
    )
    directory = tmp_path / "swarm-tasks" / "task"
    assert group.unenforced == ()
    assert group.tracked == str(directory)
    assert (directory / "cpu.max").read_text() == "150000 100000"
    assert (directory / "memory.max").read_text() == "1048576"
    assert (directory / "pids.max").read_text() == "7"
    for parent in (tmp_path, tmp_path / "swarm-tasks"):
        assert (parent / "cgroup.subtree_control").read_text() == "+cpu +memory +pids"


def test_memory_limit_also_limits_swap(tmp_path: Path) -> None:
    """Swap is unlimited by default, so a memory leak used to fill the host's swap space."""
    home = make_fake_cgroup_v2(tmp_path)
    directory = tmp_path / "swarm-tasks" / "task"
    directory.mkdir(parents=True)
    (directory / "memory.swap.max").write_text("max")
    cgroups.create_task_cgroups((home,), "task", CgroupLimits(memory_bytes=1 << 20))
    assert (directory / "memory.swap.max").read_text() == "1048576"
    cgroups.create_task_cgroups((home,), "task", CgroupLimits(memory_bytes=1 << 20, swap_bytes=0))
    assert (directory / "memory.swap.max").read_text() == "0"


def test_tiny_cpu_limit_is_raised_to_kernel_minimum(tmp_path: Path) -> None:
    cgroups.create_task_cgroups((make_fake_cgroup_v2(tmp_path),), "task", CgroupLimits(nano_cpus=1))
    assert (tmp_path / "swarm-tasks" / "task" / "cpu.max").read_text() == "1000 100000"


def probe_cgroup_v2() -> str:
    return (
        ""
        if any(home.version == 2 for home in cgroups.find_writable_parents())
        else "no control group of version 2 is writable"
    )


def probe_cgroup_v2_controller() -> str:
    top = next((home for home in cgroups.find_writable_parents() if home.version == 2), None)
    return "" if top and top.controllers else "no writable control group of version 2 has a controller"


@pytest.mark.needs(probe=probe_cgroup_v2)
def test_cgroup_members_are_listed_and_killed_before_removal() -> None:
    homes = tuple(home for home in cgroups.find_writable_parents() if home.version == 2)
    group = cgroups.create_task_cgroups(homes, "swarm-test-members", CgroupLimits(pids=100))
    script = f"echo 0 > {group.tracked}/cgroup.procs; exec sleep 100"
    child = subprocess.Popen(["sh", "-c", script])
    try:
        while child.pid not in cgroups.list_pids(group):
            assert child.poll() is None
        assert not cgroups.remove_task_cgroups(group)
        if not cgroups.kill_task_processes(group):
            child.kill()
        assert child.wait() == -signal.SIGKILL
    finally:
        child.kill()
        child.wait()
    assert cgroups.remove_task_cgroups(group)
    assert cgroups.find_task_cgroups(homes, "swarm-test-members").directories == ()
    assert processes.stat(child.pid) is None


@pytest.fixture
def inner_group() -> Iterator[tuple[str, str]]:
    """A real non-root cgroup (v2), and a controller that it can enable for its children."""
    top = next(home for home in cgroups.find_writable_parents() if home.version == 2)
    controller = min(top.controllers)
    handed_on = Path(top.directory, "cgroup.subtree_control")
    was_handed_on = controller in handed_on.read_text().split()
    cgroups.enable_subtree_controllers(top.directory, [controller])
    inner = Path(top.directory, f"swarm-test-{os.getpid()}")
    inner.mkdir()
    yield str(inner), controller
    for directory in (inner / cgroups.NODE_CGROUP_NAME, inner):
        directory.rmdir()
    if not was_handed_on:
        handed_on.write_text(f"-{controller}")


@pytest.mark.needs(probe=probe_cgroup_v2_controller)
def test_processes_move_to_leaf_cgroup_when_controllers_are_enabled(inner_group: tuple[str, str]) -> None:
    """Regression test: a shell in the same cgroup as a manually started node prevented all limits from being enforced."""
    directory, controller = inner_group
    with subprocess.Popen(["sleep", "60"]) as child:
        try:
            Path(directory, "cgroup.procs").write_text(str(child.pid))
            cgroups.enable_subtree_controllers(directory, [controller])
            assert Path(directory, "cgroup.subtree_control").read_text().split() == [controller]
            assert Path(directory, cgroups.NODE_CGROUP_NAME, "cgroup.procs").read_text().split() == [str(child.pid)]
        finally:
            child.kill()


def test_every_stop_signal_accepted_by_validation_is_known_to_node() -> None:
    """Regression test: a task with an unknown signal was rejected by every node, over and over."""
    names = [*signal.Signals.__members__, *map(str, range(100))]
    names += [f"RTM{end}{number}" for end in ("IN+", "AX-") for number in range(40)]
    for name in names:
        declared = ServiceSpec("web", TaskSpec(ProcessSpec(("sleep",), stop_signal=name)))
        if not find_spec_problems(declared):
            assert parse_signal(name) in signal.valid_signals()
