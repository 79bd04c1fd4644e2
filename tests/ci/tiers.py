"""Decides which tests a run includes, and in which order.

Every test is in exactly one `Group`, which says what may run beside it. `make test-all` runs each group in a step of its
own. The recorded durations decide which tests are cheap enough for `make test`, which files start first, and how the
gate divides a group into shares. A test without a record counts as cheap.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import StrEnum
from pathlib import Path
from typing import Any

import pytest
from xdist.scheduler import LoadFileScheduling

from tests.ci.durations import RECORDED_WALL_S_MIN, Cost, get_file, get_function, read_costs, sum_by_file


class Group(StrEnum):
    ALONE = "alone"
    """Tests with real leases, beside which nothing runs."""
    LAB = "lab"
    """Tests with lab machines, of which one runs at a time."""
    STORIES = "stories"
    """Random tests that only compute, until their time is used up."""
    HOST = "host"
    """Tests with real daemons or the host's tools. They mostly wait, so more of them than processors run at a time."""
    SIMULATED = "simulated"
    """Simulations and pure functions. They have no real deadlines, so they can use the time that others leave idle."""
    UNIT = "unit"


DAEMON_DIRECTORIES = tuple(
    f"tests/{name}/" for name in ("benchmarks", "chaos", "dataplane", "integration", "packaging", "released")
)
SIMULATOR_DIRECTORIES = ("tests/sim/", "tests/deployer/")
PURE_DIRECTORIES = ("tests/plan/", "tests/raft/", "tests/model/")
SMOKE_FILE = "tests/integration/test_services.py"
"""The one real cluster of `make test`."""
QUICK_MAX = Cost(wall_s=1.5, cpu_s=0.4)
QUICK_EXAMPLES = 0.2
"""The part of each property's examples that `make test` draws."""
IN_EVERY_SHARE = (
    "tests/released/",
    "tests/deployer/",
    "tests/chaos/test_random.py",
    "tests/manual/",
    "tests/test_pages.py",
    "tests/test_message_parsing.py",
    *(
        f"tests/integration/test_{name}.py"
        for name in ("upgrade", "live_upgrade", "access_tokens", "deployers", "users")
    ),
)
"""The tests of released data and of permissions, the random faults, and the checks that any change can break."""
LAB_TIMEOUT_S = 1800


def find_group(file: str, marks: Collection[str]) -> Group:
    for group in (Group.ALONE, Group.LAB, Group.STORIES):
        if group in marks:
            return group
    if file.startswith(DAEMON_DIRECTORIES) or "needs" in marks or "integration" in marks:
        return Group.HOST
    return Group.SIMULATED if file.startswith(SIMULATOR_DIRECTORIES + PURE_DIRECTORIES) else Group.UNIT


def is_quick(file: str, marks: Collection[str], cost: Cost, file_cost: Cost) -> bool:
    """Return whether `make test` runs a test, given the recorded costs of its function and of its file."""
    group = find_group(file, marks)
    if "slow" in marks or "seeded" in marks or group in (Group.ALONE, Group.LAB, Group.STORIES):
        return False
    if file == SMOKE_FILE:
        return True
    if group is Group.HOST:  # The file's first test has paid for the fixtures that the others need, too.
        cost = file_cost
    part = QUICK_EXAMPLES if "hypothesis" in marks else 1
    return cost.wall_s * part <= QUICK_MAX.wall_s and cost.cpu_s * part <= QUICK_MAX.cpu_s


def select_share(costs_s: Mapping[str, float], turn: int, count: int) -> set[str]:
    """Divide the names into `count` shares of similar cost, and return the one whose turn it is."""
    shares, totals_s = [set[str]() for _ in range(count)], [0.0] * count
    for name in sorted(costs_s, key=lambda name: (-costs_s[name], name)):
        cheapest = totals_s.index(min(totals_s))
        shares[cheapest].add(name)
        totals_s[cheapest] += max(costs_s[name], RECORDED_WALL_S_MIN)  # A file without a record is not free.
    return shares[turn % count]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="run only the tests of `make test`")
    parser.addoption("--soak", action="store_true", help="include the tests that are marked `soak`")
    parser.addoption("--group", action="append", type=Group, choices=list(Group), help="run only these groups")
    parser.addoption("--share", type=int, nargs=2, metavar=("TURN", "COUNT"), help="run one of COUNT equal shares")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep `make test` from even importing the tests of whole clusters."""
    if not config.getoption("--quick") or collection_path.is_dir():
        return None
    file = str(collection_path.relative_to(config.rootpath))
    return (file != SMOKE_FILE and file.startswith(DAEMON_DIRECTORIES + SIMULATOR_DIRECTORIES)) or None


@pytest.hookimpl(tryfirst=True)
def pytest_itemcollected(item: pytest.Item) -> None:
    if "seeds" in getattr(item, "fixturenames", ()):
        item.add_marker("seeded")
    if item.get_closest_marker("lab"):
        item.add_marker(pytest.mark.needs("lab"))
        if not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(LAB_TIMEOUT_S))


@pytest.hookimpl(trylast=True)  # after Hypothesis has marked its tests
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    costs, options = read_costs(), config.option
    file_costs = sum_by_file(costs)

    def is_wanted(item: pytest.Item) -> bool:
        file, marks = get_file(item.nodeid), {mark.name for mark in item.iter_markers()}
        if "soak" in marks and not options.soak:
            return False
        if options.group and find_group(file, marks) not in options.group:
            return False
        return not options.quick or is_quick(
            file, marks, costs.get(get_function(item.nodeid), Cost()), file_costs[file]
        )

    wanted = list(filter(is_wanted, items))
    if options.share:
        # Files stay whole, because their tests share fixtures. Stories share none, and are many to a file.
        parts = {item: item.nodeid if item.get_closest_marker("stories") else get_file(item.nodeid) for item in wanted}
        rotating = {part: file_costs[part].wall_s for part in parts.values() if not part.startswith(IN_EVERY_SHARE)}
        left_out = rotating.keys() - select_share(rotating, *options.share)
        wanted = [item for item in wanted if parts[item] not in left_out]
    if hasattr(config, "workerinput"):  # A long file that starts last would keep one worker busy, and the others idle.
        scope_costs = {item: file_costs[get_file(item.nodeid)].wall_s for item in wanted}
        wanted.sort(
            key=lambda item: -float("inf") if item.nodeid.startswith(_Scheduler.TOGETHER) else -scope_costs[item]
        )
    config.hook.pytest_deselected(items=list(set(items) - set(wanted)))
    items[:] = wanted


class _Scheduler(LoadFileScheduling):
    """Gives each file to one worker, with two exceptions."""

    SEPARATE = ("tests/benchmarks/", "tests/sim/")
    """The directories whose tests share no fixtures."""
    TOGETHER = "tests/dataplane/"
    """The directory whose files share one cluster."""

    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith(self.SEPARATE):
            return nodeid
        return self.TOGETHER if nodeid.startswith(self.TOGETHER) else get_file(nodeid)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> LoadFileScheduling:
    config.option.loadscopereorder = False  # The files with the most tests are not the longest ones.
    return _Scheduler(config, log)
