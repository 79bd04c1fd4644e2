"""Tests on a real Docker Engine that a container that is restarted in place gets its addresses back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from swarm.executors.base import TemporaryError
from swarm.model.objects import Network
from tests.executors.docker.cluster_networks.test_networks import place, run_container, workload
from tests.lab.engines import machines

pytestmark = pytest.mark.needs("own-engine")

FRONT = place(Network("front", 2, "10.65.0.0/16"), 1)
BACK = place(Network("back", 3, "10.66.0.0/16"), 1)


async def test_restart_waits_for_its_addresses_and_takes_no_others(image_builder: Callable[[Any], str]) -> None:
    with machines(1, image_builder) as (machine,):
        executor, task = machine.executor("n1"), workload(FRONT, BACK)
        for network in (FRONT, BACK):
            await executor.connect(network, frozenset())
        controller = executor.controller(task)
        async with run_container(executor, workload(FRONT, BACK)) as lower, run_container(executor, task) as first:
            machine.docker("kill", lower.handle, first.handle)
            assert not await controller.is_running()
            taker = ("--network", "swarm-2", "--ip", first.addresses[0].address, "swarm-test-busybox:latest")
            machine.docker("run", "--detach", "--name", "taker", *taker, "sleep", "600")
            with pytest.raises(TemporaryError, match="in use"):
                await controller.restart(first.addresses)
            machine.docker("rm", "--force", "taker")
            second = await controller.restart(first.addresses)
            assert (second.handle, second.addresses) == (first.handle, first.addresses)
            assert second.pid not in (0, first.pid)
