"""Decides which tests are slow, which start first when running with several workers, and which must share a worker.

The tests of one file share its fixtures, so one worker runs them all. Where every test starts its own cluster, each
test goes to the next free worker. Directories with long tests come first, because a long test that starts last keeps a
single worker busy while the others are idle.
"""

from __future__ import annotations

import pytest
from xdist.scheduler import LoadFileScheduling

SLOW = (
    "tests/benchmarks/",
    "tests/chaos/",
    "tests/dataplane/",
    "tests/deployer/",
    "tests/integration/",
    "tests/packaging/",
    "tests/released/",
    "tests/sim/",
)
"""The directories whose tests run whole clusters, real or simulated. `make test` leaves them to `make slow`."""
SMOKE = ("tests/integration/test_services.py",)
"""The files in `SLOW` that `make test` runs nevertheless, so that it tests real daemons too."""
COSTLY = {
    "tests/actors/certificates/test_issuer.py": ("test_many_new_hosts_", "test_no_certificate_expires_"),
    "tests/actors/doctor/test_doctor.py": ("test_",),
    "tests/actors/drills/test_drills.py": ("test_",),
    "tests/actors/engine_api/users/test_canaries.py": ("test_",),
    "tests/actors/engine_api/users/test_users.py": ("test_",),
    "tests/ci/test_setup_retries.py": ("test_",),
    "tests/commands/servers/test_reboot.py": ("test_",),
    "tests/commands/servers/test_setup.py": ("test_a_second_run_",),
    "tests/commands/servers/test_upgrade.py": ("test_",),
    "tests/docker_api/fields/test_service.py": ("test_any_odd_value_",),
    "tests/plan/cron/test_runs.py": ("test_over_a_year_",),
    "tests/plan/images/test_needs.py": ("test_needed_image_never_loses_",),
    "tests/plan/stacks/test_revocations.py": ("test_",),
    "tests/test_message_parsing.py": ("test_",),
    "tests/test_needs.py": ("test_",),
}
"""The name prefixes of slow tests outside `SLOW`, by file. They take seconds of CPU time, mostly to simulate a cluster
or to try every case. `make test` leaves them to `make test-all`, and the gate always selects them.
"""
SEPARATE = ("tests/benchmarks/", "tests/released/", "tests/sim/")
"""The directories whose tests share no fixtures."""
TOGETHER = ("tests/dataplane/",)
"""The directories whose files share one cluster."""
LONGEST_FIRST = (
    "tests/integration/",
    "tests/chaos/",
    "tests/packaging/",
    "tests/benchmarks/",
    "tests/released/",
    "tests/dataplane/",
    "tests/sim/",
    "tests/executors/docker/",
)


class Scheduler(LoadFileScheduling):
    """The `--dist loadfile` scheduler, with exceptions for the directories in `SEPARATE` and `TOGETHER`."""

    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith(SEPARATE):
            return nodeid
        return next((room for room in TOGETHER if nodeid.startswith(room)), super()._split_scope(nodeid))


def is_slow(item: pytest.Item) -> bool:
    """Return whether `make test` leaves out this test."""
    file, _, name = item.nodeid.partition("::")
    if item.get_closest_marker("lab") or item.get_closest_marker("stories"):
        return True
    if name.startswith(COSTLY.get(file, ())):
        return True
    return item.nodeid.startswith(SLOW) and not item.nodeid.startswith(SMOKE)


def get_sort_rank(item: pytest.Item) -> int:
    """Return the position of the test's directory in `LONGEST_FIRST`."""
    return next((at for at, room in enumerate(LONGEST_FIRST) if item.nodeid.startswith(room)), len(LONGEST_FIRST))
