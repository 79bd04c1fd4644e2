"""What must hold for any database with `x-members`. Each scenario begins with three ready members, under traffic."""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from threading import Event

from swarm.testing.daemons import wait_until
from tests.lab.machines import Node
from tests.lab.members.sites import FAILOVER_S, HANDOVER_S, WAIT_S, Site

ALERT_S = 300
"""The grace period of the alert `members-unready`."""


def lose_server(site: Site, turn: int) -> None:
    """Cut off or power off a server, and bring it back. In two of five turns, it is the one that leads everything."""
    if turn % 5 < 2:
        site.lead_from(node := site.find_leading_manager())
    else:
        node = site.nodes[turn % 3]
    with site.expect_gaps(FAILOVER_S):
        (site.cut, site.power_off)[turn % 2](node)
        time.sleep(15)  # The cluster notices the loss, even if the clients do not.
    with site.expect_gaps(HANDOVER_S):
        site.bring_back(node)
        site.wait_until_whole()
    site.check_commits(site.nodes)


@contextmanager
def expect_one_unready(site: Site) -> Iterator[None]:
    """Check that the block takes each member down, but never two at once."""
    nodes, stopped, samples = site.nodes, Event(), []

    def is_ready(node: Node) -> bool:
        with suppress(FileNotFoundError):  # The machine is off.
            return site.is_ready(node)
        return False

    def watch() -> None:
        while not stopped.wait(0.5):
            samples.append((time.strftime("%T"), [node.name for node in nodes if not is_ready(node)]))

    with ThreadPoolExecutor(1) as thread:
        job = thread.submit(watch)
        try:
            yield
        finally:
            stopped.set()
    job.result()
    assert not [(at, names) for at, names in samples if len(names) > 1]
    assert any(names for _, names in samples)


def edit_image(site: Site) -> None:
    with (site.project / site.dockerfile).open("a") as dockerfile:
        print(f"ENV RELEASE={secrets.token_hex(4)}", file=dockerfile)


def change_image(site: Site) -> None:
    before = set(map(site.find_container, site.nodes))
    edit_image(site)
    with site.expect_gaps(HANDOVER_S), expect_one_unready(site):
        site.deploy()
        site.wait_until_whole()
    assert not before & set(map(site.find_container, site.nodes))


def reboot_servers(site: Site) -> None:
    before = {node.root for node in site.nodes}
    with site.expect_gaps(HANDOVER_S), expect_one_unready(site):
        site.run_over_ssh("node", "reboot", "--all", "--yes")
        site.wait_until_whole()
    assert not before & {node.root for node in site.nodes}


def list_alerts(site: Site) -> list[str]:
    return [alert["kind"] for alert in site.read_json("alert status")]


@contextmanager
def add_spare(site: Site) -> Iterator[Node]:
    spare = site.add_server()
    try:
        site.run_over_ssh("node", "add", f"root@{spare.name}")
        site.wait_until_whole()
        yield spare
    finally:
        site.retire(spare)
        site.run(f"swarm node rm --force {spare.name} --yes")


def operate_while_degraded(site: Site, *, awaits_alert: bool = False) -> None:
    """Hold one member back, and try to stop the others with commands whose work overlaps."""
    with add_spare(site) as spare:
        _try_to_stop(site, spare, awaits_alert)
    site.check_commits(site.nodes)


def _try_to_stop(site: Site, spare: Node, awaits_alert: bool) -> None:
    primary = site.find_primary()
    held, standby = (node for node in site.list_standbys() if node != spare)
    volume = f"{site.service}-{site.get_slot(standby)}"
    before = [site.find_container(node) for node in (primary, standby)]
    with ExitStack() as degraded:
        with site.expect_gaps(site.hold_back_gap_s):
            degraded.enter_context(site.hold_back(held))
            wait_until(lambda: site.count_ready() == 2, "the cluster sees an unready member")
        degraded.enter_context(site.expect_gaps(HANDOVER_S))
        for node, is_down in ((primary, True), (held, False)):
            prediction = site.attempt(f"swarm what-if lose {node.name}")
            assert (f"{site.service} is down" in prediction.stdout + prediction.stderr) == is_down
        role = "leader" if standby == site.find_leading_manager() else "manager"
        drill = site.attempt(f"swarm drill {role} {standby.name} --yes")
        site.note(drill.stderr)
        assert drill.returncode and site.service in drill.stderr
        reboot = site.lab.swarm("node", "reboot", standby.name, "--yes", "--timeout=20s")
        site.note(reboot.stderr)
        assert reboot.returncode and site.service in reboot.stderr
        edit_image(site)
        site.run("swarm stack deploy shop --build --detach")
        site.run(f"swarm volume move {volume} {spare.name} --detach")
        site.run(f"swarm node drain {primary.name} --yes --detach")
        time.sleep(45)
        if awaits_alert:
            wait_until(lambda: time.sleep(3) or "members-unready" in list_alerts(site), "the alert fires", ALERT_S)
        assert [site.find_container(node) for node in (primary, standby)] == before
        site.run(f"swarm node activate {primary.name}")
    with site.expect_gaps(HANDOVER_S):
        wait_until(lambda: not set(before) & set(map(site.find_container, site.nodes)), "the stops go ahead", WAIT_S)
        wait_until(lambda: site.find_container(spare), "the member has moved", WAIT_S)
        site.wait_until_whole()
    with site.expect_gaps(HANDOVER_S):
        site.run(f"swarm volume move {volume} {standby.name}")
        site.wait_until_whole()


def replace_server(site: Site) -> None:
    lost = site.find_primary()
    with site.expect_gaps(FAILOVER_S):
        site.retire(lost)
        time.sleep(15)
    new = site.add_server()
    with site.expect_gaps(HANDOVER_S):
        site.run(f"swarm node rm --force {lost.name} --yes")
        site.run_over_ssh("node", "add", "--role=manager", f"root@{new.name}")
        site.wait_until_whole()
    site.check_commits(site.nodes)


def _count_managers(site: Site, node: Node) -> int:
    return len(re.findall(r"Leader|[Rr]eachable", site.attempt("swarm node ls", node).stdout))


def lose_two_disks(site: Site) -> None:
    """Remove two members' servers, and offer two new ones. This leaves the cluster without a working database."""
    survivor, lost = site.find_primary(), site.list_standbys()
    site.run(f"swarm node demote {' '.join(node.name for node in lost)}", survivor)  # The managers keep their quorum.
    wait_until(lambda: _count_managers(site, survivor) == 1, "the demoted nodes have left the managers")
    for node in lost:
        site.retire(node)
    time.sleep(15)
    site.run(f"swarm node rm --force {' '.join(node.name for node in lost)} --yes")
    new = [site.add_server() for _ in lost]
    site.run_over_ssh("node", "add", *(f"root@{node.name}" for node in new))
    time.sleep(60)
    site.run(f"swarm svc why {site.service}; true")
    assert not any(map(site.find_container, new))
    assert not any(site.service in node.run("docker volume ls") for node in new)
