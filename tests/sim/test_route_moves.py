"""Tests that no request is lost when a route moves to another service, and the proxies switch after the routing mesh."""

import json

import pytest

from tests.careless.simulated_site import PROXY_WORK_S_MAX, SimulatedSite
from tests.careless.site_file import SiteFile
from tests.careless.site_sequence import NODES
from tests.careless.visits import Visits
from tests.sim.command_line import CommandLine
from tests.sim.scenario_helpers import assert_no_violations

OLD_SERVICES = {
    "removed": {},
    "kept": {"web": {"image": "web:1-good"}},
    "replaced": {"web": {"image": "web:2-good", "deploy": {"update_config": {"order": "stop-first"}}}},
}
"""What the second file says about the service that had the route."""


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("old_service", OLD_SERVICES)
def test_slow_proxies_lose_no_request_when_a_route_moves_and_returns(old_service, replicas):
    first, visits = SiteFile("shop", replicas=replicas), Visits(lambda text: None)
    second = json.loads(SiteFile("shop", "app").render({"image": "web:2-good"}))
    second["services"] |= OLD_SERVICES[old_service]

    async def story(world):
        shell = CommandLine(world)
        site = SimulatedSite(world, shell)
        await world.boot(managers=1, workers=len(NODES) - 1)
        for node in world.nodes.values():
            node.machine.proxy.work_s = PROXY_WORK_S_MAX

        def operate():
            assert site.deploy(first, ()).code == 0
            with site.visit(first, visits):
                deploy = ("stack", "deploy", "shop", "-f", "-", "--resolve-image=never", "--prune")
                assert shell.run(deploy, json.dumps(second))[0] == 0
                site.sleep(5)
            assert visits.violations == []
            with site.visit(first, visits):
                assert site.run_command(("stack", "rollback", "shop")).code == 0

        await shell.host(operate)

    assert_no_violations("1", story)
    assert visits.violations == []
    assert set(visits.list_versions(0)) == {1, 2}
