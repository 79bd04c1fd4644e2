"""Runs the scenarios with plain etcd and a health check that needs a quorum. The tests share one cluster."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.lab.members import scenarios
from tests.lab.members.databases import EtcdSite
from tests.lab.members.sites import open_site
from tests.lab.servers import CLIENT_NEEDS

pytestmark = [pytest.mark.lab, pytest.mark.alone, pytest.mark.soak, pytest.mark.needs(*CLIENT_NEEDS)]


@pytest.fixture(scope="module")
def deployed() -> Iterator[EtcdSite]:
    with open_site("members-etcd", EtcdSite) as site:
        yield site


@pytest.fixture
def site(deployed: EtcdSite) -> EtcdSite:
    deployed.bring_back_all()
    deployed.wait_until_whole()
    return deployed


@pytest.mark.parametrize("turn", range(4))
def test_any_server_is_lost(site: EtcdSite, turn: int) -> None:
    scenarios.lose_server(site, turn)


def test_new_image_replaces_one_member_at_a_time(site: EtcdSite) -> None:
    scenarios.change_image(site)


def test_servers_reboot_one_at_a_time(site: EtcdSite) -> None:
    scenarios.reboot_servers(site)


def test_no_command_stops_a_second_member(site: EtcdSite) -> None:
    scenarios.operate_while_degraded(site)


def test_two_commands_replace_a_server(site: EtcdSite) -> None:
    scenarios.replace_server(site)


def test_nothing_starts_empty_after_two_disks_are_lost(site: EtcdSite) -> None:
    scenarios.lose_two_disks(site)
