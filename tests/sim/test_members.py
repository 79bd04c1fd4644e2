"""Tests a service with `x-members`, with the real command line on a simulated cluster."""

from __future__ import annotations

import json
from functools import partial

import pytest

from swarm.actors.context import NodeContext
from swarm.actors.node import lifecycle
from swarm.commands.common.context import ExitCode
from swarm.model.features import Feature
from swarm.model.readiness import ELECTION_S_MAX
from swarm.plan.nodes.reboot_marks import REBOOT_LABEL
from swarm.testing.tasks import SimulatedTask
from swarm.testing.world import run_world
from tests.sim.member_cluster import BROKEN, CATCH_UP_S, MemberCluster, operate_members, run_on_members, write_stack

TIMED_OUT = ExitCode.NOT_CONVERGED


def list_ids(cluster: MemberCluster) -> dict[int, str]:
    return {slot: task.id for slot, task in cluster.list_tasks().items()}


def list_replaced(cluster: MemberCluster, before: dict[int, str]) -> list[int]:
    return [slot for slot, id in before.items() if list_ids(cluster).get(slot) != id]


def test_unready_member_keeps_running_and_raises_an_alert() -> None:
    def operate(cluster: MemberCluster) -> None:
        before = list_ids(cluster)
        cluster.set_behind(2)
        assert cluster.list_ready_slots() == [1, 3]
        assert "2/3" in cluster.run("svc ls")
        assert "the ready command failed: exit code 1: behind" in cluster.run("svc why shop_db")
        cluster.sleep(280)
        assert cluster.list_alerts() == []
        cluster.sleep(30)
        assert cluster.list_alerts() == ["members-unready"]
        cluster.set_behind(3)
        cluster.sleep(70)
        assert cluster.list_alerts() == ["majority-lost", "members-unready"]
        assert not any("behind" in alert.text for alert in cluster.store.alerts.list_firing())
        cluster.set_behind(2, False)
        cluster.set_behind(3, False)
        cluster.sleep(70)
        assert cluster.list_alerts() == [] and list_replaced(cluster, before) == []

    run_on_members(operate)


@pytest.mark.parametrize("parallelism", [0, 1, 2])
def test_update_replaces_one_member_at_a_time(parallelism) -> None:
    def operate(cluster: MemberCluster) -> None:
        before = list_ids(cluster)
        cluster.deploy(version="2", update_config={"parallelism": parallelism})
        assert list_replaced(cluster, before) == list(before) and cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate)


def test_update_outlasts_an_election_and_then_begins_with_the_broken_member() -> None:
    def operate(cluster: MemberCluster) -> None:
        before = list_ids(cluster)
        cluster.set_behind(2)
        cluster.set_behind(3)
        text = cluster.run("svc update shop_db --env-add A=1 --timeout 30s", TIMED_OUT)
        assert "shop_db.2 is not ready" in text and list_replaced(cluster, before) == []
        cluster.sleep(25)
        assert list_replaced(cluster, before) == [2]
        cluster.sleep(60)
        assert sorted(list_replaced(cluster, before)) == cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate)


def test_version_that_never_becomes_ready_stops_one_member_and_can_be_rolled_back() -> None:
    def operate(cluster: MemberCluster) -> None:
        before = list_ids(cluster)
        assert "is not ready yet" in cluster.deploy("--timeout 5m", TIMED_OUT, version=BROKEN)
        assert len(list_replaced(cluster, before)) == 1
        cluster.run("stack rollback shop")
        assert len(list_replaced(cluster, before)) == 1 and cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate)


def test_members_that_have_never_been_ready_are_all_replaced() -> None:
    def operate(cluster: MemberCluster) -> None:
        cluster.run("svc scale shop_db=0")
        cluster.deploy("--timeout 30s", TIMED_OUT, version=BROKEN)
        cluster.run("svc update shop_db --env-add VERSION=2 --detach")
        cluster.sleep(ELECTION_S_MAX + CATCH_UP_S + 7)
        assert cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate)


def test_site_restarts_and_is_released_while_a_server_is_lost() -> None:
    def operate(cluster: MemberCluster) -> None:
        lost = cluster.store.node(cluster.list_tasks("shop_web")[1].node_id).description.hostname
        cluster.power_off(lost)
        cluster.sleep(20)
        assert cluster.store.node(cluster.list_tasks("shop_web")[1].node_id).description.hostname != lost
        assert "1 replica of shop_db" in cluster.deploy("--timeout 2m", web="2")
        assert "VERSION=2" in cluster.store.spec_of(cluster.list_tasks("shop_web")[1]).task.runtime.env

    run_on_members(operate)


def test_site_waits_for_a_majority() -> None:
    def operate(cluster: MemberCluster) -> None:
        cluster.set_behind(1)
        cluster.set_behind(2)
        assert "shop_db: 1 of 2 ready" in cluster.run("svc scale shop_web=2 --timeout 10s", TIMED_OUT)
        cluster.set_behind(2, False)
        assert len(cluster.list_tasks("shop_web")) == 2

    run_on_members(operate)


def test_update_waits_for_a_lost_server_and_for_its_first_reports() -> None:
    def operate(cluster: MemberCluster) -> None:
        before, lost = list_ids(cluster), cluster.find_host(3)
        cluster.power_off(lost)
        assert f"shop_db.3 is on {lost}" in cluster.run("svc update shop_db --env-add A=1 --timeout 2m", None)
        cluster.power_on(lost)
        cluster.sleep(CATCH_UP_S - 1)
        assert list_replaced(cluster, before) in ([], [3])
        cluster.sleep(90)
        assert sorted(list_replaced(cluster, before)) == cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate)


@pytest.mark.parametrize("has_volume", [True, False])
def test_drain_waits_for_the_other_members(has_volume) -> None:
    def operate(cluster: MemberCluster) -> None:
        host = cluster.find_host(1)
        cluster.set_behind(2)
        assert "shop_db.2 is not ready" in cluster.run(f"node drain {host} --plan")
        text = cluster.run(f"node drain {host} --stop-pinned --timeout 2m", TIMED_OUT)
        assert "shop_db.2 is not ready" in text and "--force" in text and cluster.list_ready_slots() == [1, 3]
        cluster.set_behind(2, False)
        assert "member shop_db.1 fits on no other node" in cluster.run(f"node drain {host}")
        assert cluster.list_ready_slots() == [2, 3]
        cluster.run(f"node activate {host}")
        cluster.sleep(20)
        assert cluster.list_ready_slots() == [1, 2, 3] and cluster.find_host(1) == host

    run_on_members(
        operate, has_volume=has_volume, **({} if has_volume else {"placement": {"max_replicas_per_node": 1}})
    )


def test_forced_drain_does_not_wait() -> None:
    def operate(cluster: MemberCluster) -> None:
        cluster.set_behind(2)
        cluster.run(f"node drain {cluster.find_host(1)} --force --timeout 30s", None)
        assert cluster.list_ready_slots() == [3]

    run_on_members(operate)


def test_two_drains_stop_one_member() -> None:
    def operate(cluster: MemberCluster) -> None:
        cluster.run(f"node drain {cluster.find_host(1)} {cluster.find_host(2)} --timeout 2m", TIMED_OUT)
        assert len(cluster.list_ready_slots()) == 2

    run_on_members(operate)


@pytest.mark.parametrize("command", ["node drain {host} --detach", "volume move shop_data-1 {spare} --detach"])
def test_volume_moves_to_a_free_node_once_the_others_are_ready(command) -> None:
    def operate(cluster: MemberCluster) -> None:
        host = cluster.find_host(1)
        (spare,) = set(cluster.world.nodes) - set(map(cluster.find_host, (1, 2, 3)))
        cluster.set_behind(2)
        cluster.run(command.format(host=host, spare=spare))
        cluster.sleep(120)
        assert cluster.find_host(1) == host and "shop_db.2 is not ready" in cluster.run("volume ls")
        cluster.set_behind(2, False)
        cluster.sleep(30)
        assert cluster.find_host(1) == spare and cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate, workers=1)


def test_violated_constraint_moves_one_member_at_a_time() -> None:
    def operate(cluster: MemberCluster) -> None:
        before, last = list_ids(cluster), cluster.find_host(3)
        cluster.set_behind(3)
        for host in map(cluster.find_host, (1, 2)):
            cluster.run(f"node update {host} --label-add role=web --yes")
        cluster.sleep(30)
        assert list_replaced(cluster, before) == []
        cluster.set_behind(3, False)
        cluster.sleep(60)
        assert set(map(cluster.find_host, (1, 2, 3))) == {last}

    run_on_members(operate, has_volume=False, placement={"constraints": ["node.labels.role!=web"]})


def test_scaling_down_removes_the_last_members_one_at_a_time() -> None:
    def operate(cluster: MemberCluster) -> None:
        cluster.set_behind(1)
        cluster.run("svc scale shop_db=3 --timeout 30s", TIMED_OUT)
        assert cluster.list_ready_slots() == [2, 3, 4, 5]
        cluster.set_behind(1, False)
        cluster.sleep(15)
        assert cluster.list_ready_slots() == [1, 2, 3]
        assert "at least 3 replicas" in cluster.run("svc scale shop_db=2", None)
        assert cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate, workers=2, replicas=5)


def test_announced_reboot_counts_as_the_one_stop() -> None:
    def list_obstacles(cluster: MemberCluster, host: str) -> list[str]:
        return [
            it["text"] for it in json.loads(cluster.run(f"node drain {host} --plan --format json"))["member_obstacles"]
        ]

    def operate(cluster: MemberCluster) -> None:
        before, first, second = list_ids(cluster), cluster.find_host(1), cluster.find_host(2)
        assert list_obstacles(cluster, second) == []
        cluster.run(f"node update {first} --label-add {REBOOT_LABEL}=1.active.active")
        assert list_obstacles(cluster, first) == [] and "being rebooted" in list_obstacles(cluster, second)[0]
        cluster.run(f"node drain {second} --timeout 30s", TIMED_OUT)
        assert list_replaced(cluster, before) == []

    run_on_members(operate)


def test_drill_is_refused_while_a_member_is_behind() -> None:
    def operate(cluster: MemberCluster) -> None:
        slot = next(it for it in (1, 2, 3) if cluster.find_host(it) != "w1")
        cluster.set_behind(slot)
        assert f"shop_db.{slot} is not ready" in cluster.run("drill worker --yes", ExitCode.FAILED)

    run_on_members(operate, managers=2, workers=1)


def test_what_if_predicts_the_loss_of_the_majority() -> None:
    def operate(cluster: MemberCluster) -> None:
        outage = "shop_db is down until a majority"
        assert outage not in cluster.run(f"what-if lose {cluster.find_host(1)}")
        cluster.set_behind(2)
        assert outage in cluster.run(f"what-if lose {cluster.find_host(1)}")
        assert outage not in cluster.run(f"what-if lose {cluster.find_host(2)}")

    run_on_members(operate)


def test_two_commands_replace_a_server() -> None:
    def operate(cluster: MemberCluster) -> None:
        lost = cluster.find_host(2)
        cluster.power_off(lost)
        cluster.add_server("new")
        cluster.sleep(3600)
        assert cluster.store.volumes.get_by_name("shop_data-2").homes[0].hostname == lost, "a timeout never counts"
        for text in (cluster.run("svc why shop_db"), cluster.run("doctor", None)):
            assert "2 other members of shop_db are ready" in text and "no copy" not in text
        assert "abandons" not in cluster.run(f"node rm --force {lost}")
        cluster.sleep(30)
        assert cluster.list_ready_slots() == [1, 2, 3] and cluster.find_host(2) == "new"

    run_on_members(operate)


def test_removed_member_waits_for_a_node_without_a_member() -> None:
    def operate(cluster: MemberCluster) -> None:
        lost = cluster.find_host(2)
        cluster.power_off(lost)
        cluster.run(f"node rm --force {lost}")
        cluster.sleep(60)
        assert cluster.list_ready_slots() == [1, 3] and "swarm node add" in cluster.run("svc why shop_db")
        cluster.add_server("new")
        cluster.sleep(45)
        assert cluster.list_ready_slots() == [1, 2, 3] and cluster.find_host(2) == "new"

    run_on_members(operate)


def test_nothing_starts_empty_without_a_majority() -> None:
    def operate(cluster: MemberCluster) -> None:
        lost = [host for host in map(cluster.find_host, (1, 2, 3)) if host != "m1"]
        for host in lost:
            cluster.power_off(host)
            cluster.add_server(f"new-{host}")
        for host in lost:
            assert "abandons the data" in cluster.run(f"node rm --force {host} --yes")
        cluster.sleep(600)
        why = cluster.run("svc why shop_db")
        assert len(cluster.list_tasks()) == 1 and " --empty`" in why and "swarm volume restore" in why

    run_on_members(operate, managers=1, workers=2)


def test_members_on_one_node_are_reported() -> None:
    def operate(cluster: MemberCluster) -> None:
        assert "would not survive the loss of m1" in cluster.run("doctor", None)
        (obstacle,) = json.loads(cluster.run("node drain m1 --plan --format json"))["member_obstacles"]
        assert obstacle["is_lasting"]

    run_on_members(operate, managers=1)


def test_plan_changes_nothing_and_export_keeps_the_key() -> None:
    def operate(cluster: MemberCluster) -> None:
        before = list_ids(cluster)
        cluster.set_behind(2)
        assert "shop_db" in cluster.deploy("--plan", version="2")
        assert "caught-up" in cluster.run("stack export shop") and list_replaced(cluster, before) == []

    run_on_members(operate)


def test_fix_reaches_members_that_need_each_other_to_recover(monkeypatch) -> None:
    def operate(cluster: MemberCluster) -> None:
        for slot in (1, 2, 3):
            cluster.set_behind(slot)
        cluster.sleep(90)

        def has_quorum(run) -> bool:
            return not run.is_behind and sum(task.revision > 1 for task in cluster.list_tasks().values()) >= 2

        monkeypatch.setattr(SimulatedTask, "has_caught_up", property(has_quorum))
        cluster.deploy("--timeout 5m", version="2")

    run_on_members(operate)


def test_stuck_update_does_not_reach_a_member_that_restarts() -> None:
    def operate(cluster: MemberCluster) -> None:
        cluster.deploy("--timeout 2m", TIMED_OUT, version=BROKEN)
        host = cluster.find_host(2)
        cluster.power_off(host)
        cluster.power_on(host)
        cluster.sleep(120)
        assert cluster.list_ready_slots() == [2, 3]
        cluster.deploy("--timeout 1m", TIMED_OUT, version=BROKEN, web="2")

    run_on_members(operate)


def test_removing_the_key_restarts_nothing() -> None:
    def operate(cluster: MemberCluster) -> None:
        before = list_ids(cluster)
        cluster.run("svc update shop_db --no-members")
        cluster.sleep(30)
        assert list_replaced(cluster, before) == []

    run_on_members(operate)


def test_removing_several_nodes_warns_about_their_data() -> None:
    def operate(cluster: MemberCluster) -> None:
        assert cluster.run("node rm --force w1 w2 w3").count("abandons the data") == 3

    run_on_members(operate, managers=1, workers=3, placement={"constraints": ["node.role==worker"]})


def test_single_replica_does_not_wait_for_the_members_that_need_it(monkeypatch) -> None:
    def operate(cluster: MemberCluster) -> None:
        cluster.run("stack rm shop --yes")
        alone = write_stack(replicas=1).replace("x-members", "x-unused").replace("shop_data", "shop_own")
        cluster.run("stack deploy shop -f - --resolve-image=never", stdin=alone)

        def is_first_updated(run) -> bool:
            return any(task.slot == 1 and task.revision > 1 for task in cluster.list_tasks().values())

        monkeypatch.setattr(SimulatedTask, "has_caught_up", property(is_first_updated))
        together = write_stack().replace("shop_data", "shop_own")
        cluster.run("stack deploy shop -f - --resolve-image=never --timeout 3m", stdin=together)

    run_on_members(operate)


def test_rollback_and_unchanged_deploy_succeed_while_a_server_is_lost() -> None:
    def operate(cluster: MemberCluster) -> None:
        cluster.deploy(web="2")
        cluster.power_off(cluster.find_host(3))
        cluster.run("stack rollback shop --timeout 1m")
        cluster.deploy("--timeout 1m")

    run_on_members(operate)


def test_scaling_down_removes_two_lost_members() -> None:
    def operate(cluster: MemberCluster) -> None:
        for host in list(map(cluster.find_host, (4, 5))):
            cluster.power_off(host)
        cluster.run("svc scale shop_db=3 --timeout 1m")
        assert sorted(cluster.list_tasks()) == [1, 2, 3]

    run_on_members(operate, managers=5, replicas=5)


def test_cluster_with_an_older_manager_refuses_members(monkeypatch) -> None:
    def operate(cluster: MemberCluster) -> None:
        assert "upgrade" in cluster.deploy(code=ExitCode.FAILED)
        assert cluster.store.get_service_by_name("shop_db") is None
        cluster.run("node drain w1 --force", None)
        assert not any(node.spec.stops_members for node in cluster.store.nodes())

    monkeypatch.setattr(lifecycle, "NodeContext", partial(NodeContext, version=Feature.MEMBERS - 1))
    assert run_world("1", partial(operate_members, operate=operate, managers=1, workers=1)).violations == []
