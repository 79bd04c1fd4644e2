"""Tests risky changes to a service with `x-members`, and the advice that the commands give, followed to the letter."""

from __future__ import annotations

import re
from functools import partial
from math import inf

import pytest

from swarm.commands.common.context import ExitCode
from swarm.model.states import UpdateState
from swarm.model.users import UserRole
from swarm.testing.checks.volumes import DataLossCause, DataLossPermit
from swarm.testing.holds import finalize_node, hold_machine
from swarm.testing.tasks import TaskScript
from swarm.testing.world import World, run_world
from swarm.wire.messages.backups import BACKUP_API_ACTOR_NAME, AddBackupTarget
from tests.actors.engine_api.users.laptops import log_in
from tests.sim.command_line import _Socket
from tests.sim.member_cluster import MemberCluster, run_on_members, write_stack
from tests.sim.test_members import TIMED_OUT, list_ids, list_replaced
from tests.sim.test_recovery import OLD, PASSWORD

DEPLOY = "stack deploy shop -f - --resolve-image=never"


def write_plain_stack(**options) -> str:
    return write_stack(**options).replace("x-members", "x-unused")


def permit_restores(cluster: MemberCluster) -> None:
    """Let the members lose writes. `test_member_backups.py` checks which data they start on."""
    for slot in (1, 2, 3):
        permits = cluster.volumes.rules.get_history(f"shop_data-{slot}").permits
        permits += [DataLossPermit(DataLossCause.PROMOTE, lambda writes: True, inf) for _ in range(2)]


def back_up(cluster: MemberCluster, *, permits_loss: bool = True) -> None:
    request = AddBackupTarget("offsite", OLD, PASSWORD)
    cluster.shell.call(partial(cluster.world.ask, "m1", request, to=BACKUP_API_ACTOR_NAME))
    if permits_loss:
        permit_restores(cluster)
    cluster.run("volume update shop_data-1 --backup offsite")
    cluster.run("volume backup shop_data-1")


def find_command(text: str, start: str) -> str:
    """Return the first command in a message that begins with these words, without `swarm`."""
    match = re.search(f"`swarm ({start}[^`]*)`", " ".join(text.split()))
    assert match, text
    return match[1]


# --- removing the key ----------------------------------------------------------------------------------------------
@pytest.mark.parametrize("parallelism", [0, 1])
@pytest.mark.parametrize("command", [DEPLOY, "stack rollback shop", "svc rollback shop_db"])
def test_change_that_removes_the_key_still_stops_one_member_at_a_time(command, parallelism) -> None:
    config = {"update_config": {"parallelism": parallelism}, "rollback_config": {"parallelism": parallelism}}

    def operate(cluster: MemberCluster) -> None:
        cluster.run(DEPLOY, stdin=write_plain_stack(**config))
        cluster.deploy(version="2", **config)
        before = list_ids(cluster)
        cluster.set_behind(2)
        cluster.set_behind(3)
        cluster.run(f"{command} --detach", stdin=write_plain_stack(**config))
        cluster.sleep(30)
        assert list_replaced(cluster, before) == []
        cluster.set_behind(2, False)
        cluster.sleep(60)
        assert list_replaced(cluster, before) == cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate)


@pytest.mark.parametrize("parallelism", [0, 1])
def test_automatic_rollback_past_the_key_still_stops_one_member_at_a_time(parallelism) -> None:
    config = {"update_config": {"failure_action": "rollback", "monitor": "2m"}}
    config["rollback_config"] = {"parallelism": parallelism}

    def operate(cluster: MemberCluster) -> None:
        cluster.run(DEPLOY, stdin=write_plain_stack(**config))
        cluster.deploy("--detach", version="2", **config)
        cluster.sleep(60)
        before = list_ids(cluster)
        cluster.set_behind(2)
        cluster.set_behind(3)
        cluster.crash_member(1)
        cluster.sleep(30)
        assert cluster.store.get_service_by_name("shop_db").update_status.state is UpdateState.ROLLBACK_STARTED
        assert list_replaced(cluster, before) == [1]
        cluster.set_behind(2, False)
        cluster.sleep(60)
        assert list_replaced(cluster, before) == cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate)


def test_removing_the_key_does_not_release_an_update_that_waits_for_a_lost_server() -> None:
    def operate(cluster: MemberCluster) -> None:
        before = list_ids(cluster)
        cluster.power_off(lost := cluster.find_host(3))
        cluster.run("svc update shop_db --env-add A=1 --detach")
        assert f"shop_db.3 is on {lost}" in cluster.run("svc update shop_db --no-members --timeout 2m", None)
        assert list_replaced(cluster, before) in ([], [3])
        cluster.power_on(lost)
        cluster.sleep(90)
        assert list_replaced(cluster, before) == cluster.list_ready_slots() == [1, 2, 3]

    run_on_members(operate)


@pytest.mark.parametrize("version", ["2", "never-ready"])
def test_rollback_returns_from_members_to_the_single_replica(version) -> None:
    def operate(cluster: MemberCluster) -> None:
        cluster.run(DEPLOY, stdin=write_plain_stack(replicas=1))
        cluster.deploy("--timeout 3m", None, version=version)
        cluster.run("stack rollback shop --yes --timeout 3m")
        assert list(cluster.list_tasks()) == cluster.list_ready_slots() == [1]

    run_on_members(operate)


# --- renaming ------------------------------------------------------------------------------------------------------
def test_renamed_service_keeps_the_data_and_the_backups() -> None:
    def operate(cluster: MemberCluster) -> None:
        back_up(cluster, permits_loss=False)
        renamed = write_stack().replace('"db"', '"pg"')
        assert "second server beside shop_db" in cluster.run(DEPLOY, ExitCode.FAILED, renamed)
        cluster.run(f"{DEPLOY} --prune", stdin=renamed)
        cluster.run("volume backup shop_data-2")
        listed = cluster.run("volume backups shop_data-3")
        assert listed.count("from shop_data-1") == 2 and "earlier data" not in listed

    run_on_members(operate)


@pytest.mark.parametrize("service", ["db", "pg"])
def test_renamed_volumes_get_a_warning_that_names_the_old_template(service) -> None:
    def operate(cluster: MemberCluster) -> None:
        renamed = write_stack().replace('"db"', f'"{service}"').replace("shop_data", "shop_store")
        text = cluster.run(f"{DEPLOY} --prune --plan", stdin=renamed)
        assert text.count("would start without the data") == text.count("`name: shop_data-{{.Task.Slot}}`") == 3

    run_on_members(operate)


# --- advice --------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("choice", ["promote", "restore"])
def test_advice_after_the_loss_of_two_disks_works(choice, is_removed) -> None:
    def operate(cluster: MemberCluster) -> None:
        back_up(cluster)
        survivor, lost = cluster.list_tasks()[3].id, {slot: cluster.find_host(slot) for slot in (1, 2)}
        cluster.set_behind(3)  # it has no quorum
        for slot, host in lost.items():
            cluster.power_off(host)
            cluster.add_server(f"new{slot}")
            cluster.run(f"node rm --force {host} --yes" if is_removed else f"node fence {host} --yes")
        cluster.sleep(60)
        why = cluster.run("svc why shop_db")
        if choice == "promote":
            assert "swarm volume export" in why, "the empty members could overwrite the survivor"
            for slot in lost:
                # The advice names one node, and says to give each member its own.
                cluster.run(re.sub(r"new\d", f"new{slot} --yes", find_command(why, f"volume promote shop_data-{slot}")))
            cluster.set_behind(3, False)
            cluster.sleep(30)
            assert cluster.list_ready_slots() == [1, 2, 3] and cluster.list_tasks()[3].id == survivor
        # The backup is also the way out if the program has not continued from the survivor.
        cluster.run(find_command(why, "volume restore") + " --yes")
        if choice == "restore" and not is_removed:
            cluster.run(find_command(cluster.run("svc why shop_db"), "node rm") + " --yes")
            cluster.sleep(30)
        assert cluster.list_ready_slots() == [1, 2, 3]

    placement = {"constraints": ["node.role==worker"], "max_replicas_per_node": 1}
    run_on_members(operate, managers=1, workers=3, placement=placement)


def test_advice_for_the_volumes_of_a_removed_service_works() -> None:
    def operate(cluster: MemberCluster) -> None:
        back_up(cluster)
        cluster.run("stack rm shop")
        assert "deploy the service first" in cluster.run("volume restore shop_data-1 --yes", ExitCode.FAILED)
        cluster.run("volume restore shop_data-1 --as copy")
        cluster.deploy()
        cluster.run("volume restore shop_data-1 --yes")
        cluster.run("stack rm shop")
        assert "deploy the service first" in cluster.run("volume restore shop_data-1 --undo --yes", ExitCode.FAILED)
        cluster.deploy()
        cluster.run("volume restore shop_data-1 --undo --yes")

    run_on_members(operate)


def test_advice_for_members_on_one_node_works() -> None:
    def operate(cluster: MemberCluster) -> None:
        command = find_command(cluster.run("doctor", None), "volume move")
        for slot in (2, 3):
            cluster.add_server(f"new{slot}")
            cluster.sleep(15)
            cluster.run(f"{command} shop_data-{slot} new{slot}")
        assert "would not survive the loss" not in cluster.run("doctor", None)

    run_on_members(operate, managers=1)


def test_undo_works_through_another_member_if_one_has_lost_its_old_data() -> None:
    def operate(cluster: MemberCluster) -> None:
        back_up(cluster)
        cluster.run("volume restore shop_data-1 --yes")
        cluster.power_off(lost := cluster.find_host(2))
        cluster.run(f"node rm --force {lost}")
        assert "another member's volume" in cluster.run("volume restore shop_data-2 --undo --yes", ExitCode.FAILED)
        cluster.run("volume restore shop_data-3 --undo --yes")
        assert {1, 3} <= set(cluster.list_ready_slots())

    run_on_members(operate)


@pytest.mark.parametrize("flags", ["", "--timeout 2m"])
def test_restore_and_undo_succeed_while_a_member_is_drained(flags) -> None:
    def operate(cluster: MemberCluster) -> None:
        back_up(cluster)
        cluster.run(f"node drain {cluster.find_host(2)}")
        for command in ("volume restore shop_data-1", "volume restore shop_data-1 --undo"):
            assert "a majority of the members of shop_db is ready" in cluster.run(f"{command} --yes {flags}")

    run_on_members(operate)


@pytest.mark.parametrize("flags", ["", "--timeout 2m"])
def test_restore_fails_if_only_the_empty_members_start(flags) -> None:
    def operate(cluster: MemberCluster) -> None:
        back_up(cluster)
        script = cluster.world.script
        cluster.world.script = lambda it: TaskScript(start_error="corrupt") if it.slot == 1 else script(it)
        assert "--undo" in cluster.run(f"volume restore shop_data-1 --yes {flags}", TIMED_OUT if flags else 1)

    run_on_members(operate)


# --- logins and upgrades -------------------------------------------------------------------------------------------
def test_deployer_deploys_backs_up_and_restores_members() -> None:
    async def story(world: World) -> None:
        cluster = MemberCluster(world)
        await world.boot(3, 0)
        await world.ask("m1", AddBackupTarget("offsite", OLD, PASSWORD), to=BACKUP_API_ACTOR_NAME)
        laptop = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        async with world.nodes["m1"].ports.open_net() as net:
            net.set_credentials(laptop.credentials)

            async def connect(path: str) -> _Socket:
                return _Socket(cluster.shell, await net.dial(world.nodes["m2"].machine.address, timeout_s=10))

            cluster.shell._connect = connect
            await cluster.shell.host(partial(operate, cluster))

    def operate(cluster: MemberCluster) -> None:
        cluster.sleep(15)
        cluster.run("node drain m1", ExitCode.FAILED)
        stack = write_stack().replace('{{.Task.Slot}}"', '{{.Task.Slot}}", "x-backup": {"to": "offsite"}')
        cluster.run(DEPLOY, stdin=stack)
        cluster.run("volume backup shop_data-2")
        permit_restores(cluster)
        assert "from shop_data-1" in cluster.run("volume backups shop_data-3")
        for flags in ("", "--undo"):
            before = list_ids(cluster)
            cluster.run(f"volume restore shop_data-2 --yes {flags}")
            assert list_replaced(cluster, before) == cluster.list_ready_slots() == [1, 2, 3]

    assert run_world("1", story).violations == []


def test_held_cluster_refuses_members_until_the_upgrade_is_final() -> None:
    async def story(world: World) -> None:
        cluster, attach_disk = MemberCluster(world), world.on_machine
        world.on_machine = lambda machine: (attach_disk(machine), hold_machine(machine))
        await world.boot(1, 2)
        await cluster.shell.host(partial(operate, cluster))

    def operate(cluster: MemberCluster) -> None:
        placement = {"max_replicas_per_node": 1}
        cluster.sleep(15)
        assert "--finalize" in cluster.deploy(code=ExitCode.FAILED) and not cluster.store.services()
        cluster.shell.call(finalize_node, cluster.world, "m1")
        cluster.sleep(30)
        assert "w1, w2: is held" in cluster.deploy("--timeout 10s", ExitCode.FAILED, placement=placement)
        for name in ("w1", "w2"):
            cluster.shell.call(finalize_node, cluster.world, name)
        cluster.sleep(30)
        cluster.deploy(placement=placement)
        assert cluster.list_ready_slots() == [1, 2, 3]

    assert run_world("1", story).violations == []
