"""Tests `examples/postgres-ha` on three servers. The tests share one cluster, and each begins with three ready members."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from swarm.testing.daemons import wait_until
from tests.lab.members import scenarios
from tests.lab.members.cost import print_cost
from tests.lab.members.databases import ETCDCTL, PostgresSite
from tests.lab.members.sites import BACKUP_PASSWORD, BACKUPS, FAILOVER_S, HANDOVER_S, open_site
from tests.lab.servers import CLIENT_NEEDS

pytestmark = [pytest.mark.lab, pytest.mark.alone, pytest.mark.needs(*CLIENT_NEEDS)]
soak = pytest.mark.soak

# Stops pg_rewind once it has written 20 MB.
STOP_REWIND = """
until pid=$(pgrep -f '^pg_rewind -D') && [ "$(awk '/^wchar/ {print $2}' /proc/$pid/io)" -gt 20000000 ]; do sleep 0.01; done
kill -STOP $pid && echo $pid
"""
DAMAGE_ETCD = """
pid=$(pgrep -x etcd) && kill -STOP $pid && truncate --size=100 /proc/$pid/root/data/etcd/member/wal/*.wal && kill -KILL $pid
"""


@pytest.fixture(scope="module")
def deployed() -> Iterator[PostgresSite]:
    with open_site("members-postgres", PostgresSite) as site:
        yield site


@pytest.fixture
def site(deployed: PostgresSite) -> Iterator[PostgresSite]:
    deployed.bring_back_all()
    deployed.wait_until_whole()
    yield deployed
    deployed.save_logs()


def test_only_members_have_privileges(site: PostgresSite) -> None:
    node = site.find_primary()
    assert site.query(node, "select rolsuper or rolreplication from pg_roles where rolname = 'shop'") == ["f"]
    assert not site.run_in_member(node, *ETCDCTL, "get", "/service/db/leader").returncode
    for port in (2379, 2380, 8009):
        anonymous = site.run_in_member(node, "curl", "-sS", "--insecure", f"https://localhost:{port}/version")
        assert anonymous.returncode, anonymous.stdout
    restart = site.run_in_member(node, "curl", "-s", "-w", "%{http_code}", "-XPOST", "http://localhost:8008/restart")
    assert restart.stdout.endswith("401")


@soak
def test_cost_is_measured(site: PostgresSite) -> None:
    print_cost(site)
    site.check_commits()


def test_server_that_leads_everything_loses_power(site: PostgresSite) -> None:
    scenarios.lose_server(site, turn=1)


@soak
@pytest.mark.parametrize("turn", range(20))
def test_any_server_is_lost(site: PostgresSite, turn: int) -> None:
    scenarios.lose_server(site, turn)


@soak
@pytest.mark.parametrize("fault", ["cut", "power"])
def test_former_primary_is_lost_again_during_its_rewind(site: PostgresSite, fault: str) -> None:
    old = site.find_primary()
    with site.expect_gaps(FAILOVER_S):
        site.power_off(old)
    site.query(site.find_primary(), "create table ballast as select generate_series(1, 3000000)")
    site.bring_back(old)
    pid = old.run(STOP_REWIND)
    with site.expect_gaps(FAILOVER_S):
        if fault == "cut":
            site.cut(old)
            old.run(f"kill -CONT {pid}")
            time.sleep(30)
        else:
            site.power_off(old)
    site.bring_back(old)
    site.wait_until_whole()
    site.check_commits(site.nodes)
    assert site.query(old, "select count(*) from ballast") == ["3000000"]
    site.query(site.find_primary(), "drop table ballast")


@soak
def test_standby_returns_after_its_wal_is_gone(site: PostgresSite) -> None:
    primary, standby = site.find_primary(), site.list_standbys()[0]
    site.query(primary, "alter system set max_slot_wal_keep_size = '32MB'")
    site.query(primary, "select pg_reload_conf()")
    site.power_off(standby)
    for _ in range(14):  # Patroni keeps eight segments in any case.
        site.query(primary, "select pg_logical_emit_message(true, '', ''), pg_switch_wal()")
    site.query(primary, "checkpoint")
    assert "lost" in site.query(primary, "select wal_status from pg_replication_slots")
    site.query(primary, "alter system reset max_slot_wal_keep_size")
    site.query(primary, "select pg_reload_conf()")
    site.bring_back(standby)
    site.wait_until_whole()
    site.check_commits(site.nodes)
    assert site.query(primary, "select wal_status from pg_replication_slots") == ["reserved"] * 2


@soak
def test_nothing_is_acknowledged_without_a_standby(site: PostgresSite) -> None:
    """Neither a primary that restarts alone nor one that is being cloned acknowledges a commit."""
    primary, names = site.find_primary(), "show synchronous_standby_names"
    assert site.query(primary, "alter role replicator nologin") == ["ALTER ROLE"]
    site.query(primary, "select pg_terminate_backend(pid) from pg_stat_replication")
    wait_until(lambda: "*" in "".join(site.query(primary, names)), "Patroni has given up the standbys")
    since, container = time.time(), site.find_container(primary)
    primary.run(f"docker kill {container}")
    assert site.find_primary() == primary
    clone = ("/recipe/bin/pg_basebackup", "--pgdata=/tmp/clone", "-X", "stream", "--max-rate=2M")
    # The copy takes long enough for the clients to reconnect.
    site.run_in_member(primary, "env", "PGDATA=/tmp/clone", *clone).check_returncode()
    assert site.query(primary, "select count(*) > 0 from pg_stat_activity where wait_event = 'SyncRep'") == ["t"]
    assert not [order for orders in site.read_commits().values() for order in orders if order.sent_at > since]
    site.query(primary, "set synchronous_commit = local; alter role replicator login")
    site.wait_until_whole()
    site.check_commits(site.nodes)


@soak
def test_failover_needs_no_daemon(site: PostgresSite) -> None:
    primary = site.find_primary()
    try:
        with site.expect_gaps(FAILOVER_S):
            for node in site.nodes:
                node.run("systemctl stop swarm")
            primary.run(f"docker kill {site.find_container(primary)}")
        assert site.find_primary() != primary
    finally:
        for node in site.nodes:
            node.run("systemctl start swarm")
    site.wait_until_whole()
    site.check_commits(site.nodes)


@soak
def test_all_servers_lose_power(site: PostgresSite) -> None:
    for node in site.nodes:
        site.power_off(node)
    site.bring_back_all()
    site.wait_until_whole()
    site.check_commits(site.nodes)


def test_new_image_replaces_one_member_at_a_time(site: PostgresSite) -> None:
    scenarios.change_image(site)


@soak
@pytest.mark.parametrize("turn", range(2))
def test_servers_reboot_one_at_a_time(site: PostgresSite, turn: int) -> None:
    scenarios.reboot_servers(site)


@soak
def test_no_command_stops_a_second_member(site: PostgresSite) -> None:
    scenarios.operate_while_degraded(site, awaits_alert=True)


def back_up_table(site: PostgresSite, swarm: str = "swarm") -> float:
    """Take a backup that has the table `precious`, and drop that. Return the time before the backup."""
    primary = site.find_primary()
    site.query(primary, "drop table if exists precious; create table precious as select generate_series(1, 1000)")
    time.sleep(2)  # The backup may be taken from the slower standby.
    began_at = time.time()
    with site.expect_gaps(HANDOVER_S):
        site.run(f"{swarm} volume backup shop_pg-1")
    assert site.query(primary, "drop table precious") == ["DROP TABLE"]
    return began_at - 2


def count_precious(site: PostgresSite) -> list[list[str]]:
    return [site.query(node, "select count(*) from precious") for node in site.nodes]


def test_restore_brings_a_dropped_table_back_to_all_members(site: PostgresSite) -> None:
    backed_up_at = back_up_table(site)
    site.run("swarm volume verify shop_pg-1")
    site.run("swarm volume restore shop_pg-1 --yes")
    site.wait_until_whole()
    assert count_precious(site) == [["1000"]] * 3
    site.discarded.append((backed_up_at, site.read_start()))
    site.check_commits(site.nodes)

    site.run("swarm volume restore shop_pg-1 --undo --yes")
    site.wait_until_whole()
    assert count_precious(site) == [[]] * 3
    site.discarded[-1] = (site.discarded[-1][1], site.read_start())
    site.check_commits(site.nodes)


@soak
def test_deployer_updates_and_restores_the_members(site: PostgresSite) -> None:
    site.run("swarm user add pipeline --stack shop")
    token = site.run("swarm user token pipeline --expires 1d").split()[0]
    swarm = f"SWARM_TOKEN={token} SWARM_ADDRESS={site.nodes[0].address}:4242 swarm"
    assert site.attempt(f"{swarm} node drain {site.nodes[1].name} --yes").returncode

    scenarios.edit_image(site)
    with site.expect_gaps(HANDOVER_S), scenarios.expect_one_unready(site):
        site.run(f"{swarm} stack deploy shop --build --plan")
        site.run(f"{swarm} stack deploy shop --build")
        site.wait_until_whole()
    with site.expect_gaps(HANDOVER_S), scenarios.expect_one_unready(site):
        site.run(f"{swarm} stack rollback shop")
        site.wait_until_whole()

    backed_up_at = back_up_table(site, swarm)
    site.run(f"{swarm} volume restore shop_pg-2 --yes")
    site.wait_until_whole()
    assert count_precious(site) == [["1000"]] * 3
    site.discarded.append((backed_up_at, site.read_start()))
    site.check_commits(site.nodes)


@soak
def test_damaged_member_is_rebuilt_on_its_server(site: PostgresSite) -> None:
    node = site.list_standbys()[0]
    volume = f"shop_pg-{site.get_slot(node)}"
    with site.expect_gaps(HANDOVER_S):
        node.run(DAMAGE_ETCD)
        time.sleep(30)
        assert site.count_ready() == 2
        site.run(f"swarm volume promote {volume} {node.name} --empty --yes")
        site.wait_until_whole()
    site.check_commits(site.nodes)


@soak
def test_two_commands_replace_a_server(site: PostgresSite) -> None:
    scenarios.replace_server(site)


@soak
def test_lost_cluster_is_recovered_from_its_backup(site: PostgresSite) -> None:
    backed_up_at = back_up_table(site)
    site.run("swarm backup-target backup offsite")
    for node in site.nodes:
        site.retire(node)
    first, *others = (site.add_server() for _ in range(3))
    site.run_over_ssh("setup", f"root@{first.name}", "--install-only")
    site.run(f"swarm recover {BACKUPS} --password @{BACKUP_PASSWORD} --advertise {first.address}:4242 --yes")
    site.run_over_ssh("setup", f"root@{first.name}")
    site.run_over_ssh("node", "add", "--role=manager", *(f"root@{node.name}" for node in others))
    site.wait_until_whole()
    assert count_precious(site) == [["1000"]] * 3
    site.discarded.append((backed_up_at, site.read_start()))
    site.check_commits(site.nodes)


@soak
def test_nothing_starts_empty_after_two_disks_are_lost(site: PostgresSite) -> None:
    scenarios.lose_two_disks(site)
