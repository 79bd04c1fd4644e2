"""Tests `swarm node reboot` against fake servers, on a virtual clock."""

from __future__ import annotations

import json

import pytest
import trio
import trio.testing

from swarm.commands.common.output import to_json
from swarm.commands.servers import inventory, machines, reboot, reboot_steps, rolling
from swarm.model.errors import SwarmError
from swarm.model.placement_reasons import ReasonCode
from swarm.model.ssh import parse_destination
from swarm.plan.servers.reboot_progress import RESUME_WITHIN_S
from swarm.plan.services.context import make_task_reason
from swarm.plan.volumes.reboots import REBOOT_LABEL
from swarm.ports.ssh import Result, ShellError, ShellFailure
from swarm.runtime.errors import flatten_errors
from tests.commands.servers.fake_cluster import NEW, NEWER, OLD, FakeCluster
from tests.plan.servers.reboot_documents import make_service_view, make_task_view

SHUTDOWN_S, BOOT_S, MOVE_S = 2.0, 10.0, 3.0
ORDER = ["w1", "m2", "m3", "m1"]


class RebootCluster(FakeCluster):
    """Machines that take time to shut down and to boot. The task of `web` leaves a node that is marked and not active."""

    def __init__(self, monkeypatch, names="m1 m2 m3 w1", program=NEW, **options):
        super().__init__(monkeypatch, names, **options)
        for machine in self.nodes:
            machine.program, machine.protocol = program, program.protocol
        self.specs = {name: {"availability": "active", "labels": {}} for name in self.machines}
        self.facts = {name: {"enabled", "active", "engine"} for name in self.machines}
        self.rebooted_at: dict[str, float] = {}
        self.stays_off: set[str] = set()
        self.web_node, self.web_leaves_at = "w1", None
        self.job_ends_at = 0.0
        self.abandoned: list[str] = []
        self.lost_requests = 0
        """The number of requests to reboot that do not arrive."""
        self.can_reboot = True
        self.delay_s = self.shutdown_s = 0.0
        """Seconds until an ordered shutdown begins, and then until it stops the daemon."""
        self.ordered_at: dict[str, float] = {}
        self.without_ssh: set[str] = set()
        self.is_web_stuck = False
        self.list_member_obstacles = list
        self.list_services = lambda: [make_service_view("web"), make_service_view("dump", mode="replicated-job")]
        monkeypatch.setattr(rolling, "SERVICES_STEADY_S", 0.0)
        destinations = {f"id-{name}": parse_destination(name) for name in self.machines}
        monkeypatch.setattr(inventory, "load_destinations", lambda *_: destinations)

    def reboot(self, *names, kill_after=-1, drains=False, waits_for_jobs=True, **flags):
        request = reboot.RebootRequest(names or None, reboot_steps.RebootOptions(drains, waits_for_jobs, 60), **flags)

        async def main():
            self._began_at = self.now - trio.current_time()
            with trio.CancelScope() as self._scope:
                return await reboot.run_reboot(request)

        self._changes_left = kill_after
        return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))

    def fail(self, *names, **flags):
        with pytest.raises((SwarmError, ExceptionGroup)) as caught:
            self.reboot(*names, **flags)
        return "\n".join(f"{it.text}; {it.details.get('hint')}" for it in flatten_errors(caught.value))

    def _pass_time(self):
        self.now = self._began_at + trio.current_time()
        for name, at in list(self.ordered_at.items()):
            if self.now >= at + self.delay_s:
                self.facts[name].add("stopping")
            if self.now >= at + self.delay_s + self.shutdown_s:
                self._check_absence(self.machines[name])
                self.rebooted_at[name], self.machines[name].is_stopped = self.now, True
                del self.ordered_at[name]
        for name, at in list(self.rebooted_at.items()):
            machine = self.machines[name]
            machine.is_off = self.now >= at + SHUTDOWN_S
            if self.now >= at + BOOT_S and name not in self.stays_off:
                machine.is_off = False
                self.facts[name] -= {"marker", "stopping"}
                del self.rebooted_at[name]
                self.start(machine)
        spec = self.specs[self.web_node]
        if spec["availability"] == "active" or REBOOT_LABEL not in spec["labels"] or self.is_web_stuck:
            self.web_leaves_at = None
        elif self.web_leaves_at is None:
            self.web_leaves_at = self.now + MOVE_S
        elif self.now >= self.web_leaves_at:
            self.web_node = next(name for name, it in self.specs.items() if it["availability"] == "active")

    def execute(self, machine, script, arguments, stdin):
        self._pass_time()
        facts = self.facts[machine.name]
        if machine.name in self.without_ssh and "stopping" in facts:
            raise ShellError(ShellFailure.LOGIN, "Connection refused")
        if not machine.is_off and script == machines.PROBE.script:
            return Result(0, " ".join([str(int(self.now)), *facts]))
        if not machine.is_off and script == reboot.FIND_NODE.script:
            return Result(0, f"id-{arguments[0]}\n") if arguments[0] in self.machines else Result(1, "", "no such node")
        if script == reboot_steps.REBOOT.script and self.lost_requests:
            self.lost_requests -= 1
            raise ShellError(ShellFailure.DISCONNECTED)
        if script == reboot_steps.REBOOT.script and not self.can_reboot:
            return Result(1, "", "Operation inhibited")
        result = super().execute(machine, script, arguments, stdin)
        self._pass_time()
        return result

    def _change(self, it, script, arguments, key):
        if script == reboot_steps.SET_MARKER.script:
            self.facts[it.name].add("marker")
        elif script == reboot_steps.REBOOT.script:
            self._shut_down(it)
        elif script == reboot_steps.UPDATE_NODE.script:
            self._update_node(*arguments)
        elif script == reboot_steps.DRAIN.script:
            if self.web_node == arguments[0].removeprefix("id-"):
                self.web_node = next(name for name, spec in self.specs.items() if spec["availability"] == "active")
        elif script == reboot.END_RUN.script:
            for node_id in arguments:
                self._update_node(node_id, "--label-rm=swarm.rebooted")
        elif script != reboot.REBALANCE.script:
            return super()._change(it, script, arguments, key)
        return script

    def _shut_down(self, machine):
        name = machine.name
        if "marker" not in self.facts[name] or name in self.rebooted_at | self.ordered_at:
            return
        problems = {
            "another machine was rebooting": self.rebooted_at | self.ordered_at,
            "it was not marked": REBOOT_LABEL not in self.specs[name]["labels"],
            "web still ran there": self.web_node == name and machine.program == NEW and len(self.machines) > 1,
        }
        self.violations += [f"{name} rebooted, but {text}" for text, is_true in problems.items() if is_true]
        self.ordered_at[name] = self.now

    def _update_node(self, node_id, *flags):
        spec = self.specs[node_id.removeprefix("id-")]
        for flag, _, value in (flag.partition("=") for flag in flags):
            if flag == "--availability":
                spec["availability"] = value
            elif flag == "--label-rm":
                del spec["labels"][value]
            else:
                spec["labels"].update([value.split("=")])

    def _answer(self, machine, command):
        if not command.startswith(("task ls", "node drain")):
            return super()._answer(machine, command)
        if not self.find_leader() or not self.is_up(machine):
            return Result(4)
        if command.startswith("node drain"):
            fate = {"name": "web.1", "to": "x" * (len(self.machines) > 1), "text": "", "left_behind": self.abandoned}
            return Result(
                0, json.dumps({"tasks": [fate], "moves": [], "member_obstacles": self.list_member_obstacles()})
            )
        reason = make_task_reason(ReasonCode.WAITING, "keeps running") if self.is_web_stuck else None
        tasks = [make_task_view("web", f"id-{self.web_node}", reason=reason)]
        tasks += [make_task_view("dump", "id-w1")] * (self.now < self.job_ends_at)
        node_id = command.partition("--node ")[2]
        return Result(0, json.dumps([it for it in tasks if node_id in ("", it["task"]["node_id"])]))

    def _describe_node(self, it):
        view = super()._describe_node(it)
        view["node"]["spec"] = self.specs[it.name] | {"labels": self.specs[it.name]["labels"] | it.labels}
        view["node"]["description"]["executors"] = ["docker"]
        return view

    def order_reboot(self, name):
        """Run the command until it has told the machine to reboot."""
        self.reboot(name, kill_after=4)
        assert list(self.ordered_at | self.rebooted_at) == [name]

    def assert_clean(self, **availabilities):
        assert self.violations == []
        assert self.specs == {
            name: {"availability": availabilities.get(name, "active"), "labels": {}} for name in self.specs
        }


@pytest.fixture(autouse=True)
def _use_empty_home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SWARM_CONTEXT", raising=False)


@pytest.fixture
def cluster(monkeypatch):
    return RebootCluster(monkeypatch)


@pytest.mark.parametrize(("drains", "has_autolock"), [(False, True), (True, False)])
def test_killed_run_is_continued_and_a_later_one_starts_over(monkeypatch, drains, has_autolock):
    def create():
        cluster = RebootCluster(monkeypatch, has_autolock=has_autolock)
        cluster.specs["m2"]["availability"], cluster.specs["m3"]["availability"] = "pause", "drain"
        return cluster

    reference = create()
    reference.reboot(drains=drains)
    assert reference.restarts == ORDER
    for count in range(1, len(reference.changes)):
        cluster = create()
        assert cluster.reboot(drains=drains, kill_after=count) is None
        cluster.reboot(drains=drains)
        assert cluster.restarts == ORDER, f"killed after {count} changes"
        cluster.assert_clean(m2="pause", m3="drain")
    cluster.reboot(drains=drains)
    assert sorted(cluster.restarts) == sorted(ORDER * 2)


def test_node_that_stays_off_stops_the_run_and_keeps_its_mark(cluster):
    cluster.stays_off.add("m2")
    text = cluster.fail()
    assert cluster.restarts == ["w1"] and list(cluster.rebooted_at) == ["m2"]
    assert "restarted: w1; stopped at: m2; not begun: m3, m1" in text and "same command again" in text
    assert cluster.specs["m2"]["availability"] == "active" and REBOOT_LABEL in cluster.specs["m2"]["labels"]
    assert "node m2" in cluster.fail() and list(cluster.rebooted_at) == ["m2"]
    assert "quorum" in cluster.fail("m3")
    cluster.stays_off.clear()
    cluster.reboot()
    assert cluster.restarts == ORDER
    cluster.assert_clean()


@pytest.mark.parametrize(("later_s", "names"), [(RESUME_WITHIN_S, ()), (0, ("w1",))], ids=["next day", "other nodes"])
def test_unfinished_run_does_not_excuse_a_node_from_another_one(cluster, later_s, names):
    cluster.stays_off.add("m2")
    cluster.fail()
    cluster.stays_off.clear()
    cluster.now += later_s
    cluster.reboot(*names)
    assert cluster.restarts.count("w1") == 2


@pytest.mark.parametrize(("first", "second"), [((), ()), (("w1",), ("w1",)), (("w1",), ("m2",))])
def test_service_that_a_reboot_broke_stops_later_runs_until_it_is_excused(cluster, monkeypatch, first, second):
    monkeypatch.setattr(rolling, "POLL_INTERVAL_S", 20.0)
    web = make_service_view("web")
    cluster.list_services = lambda: [web | {"desired": 4, "running": 4 - len(cluster.restarts)}]
    cluster.fail(*first)
    for _ in range(2):
        text = cluster.fail(*second)
        assert cluster.restarts == ["w1"]
        assert "--ignore-service web" in text
    cluster.reboot(*second, ignored_services=("web",))
    assert set(cluster.restarts) == {"w1", *(second or ORDER)}


def test_broken_service_does_not_stop_a_run_on_the_day_after_an_unfinished_one(cluster):
    web = make_service_view("web")
    cluster.list_services = lambda: [web | {"desired": 4, "running": 3}]
    cluster.specs["m3"]["labels"]["swarm.rebooted"] = "0.all"
    cluster.now += RESUME_WITHIN_S
    cluster.reboot("m2")
    assert cluster.restarts == ["m2"]


def test_drain_by_the_user_between_two_runs_is_kept(cluster):
    cluster.reboot("w1", kill_after=2)
    assert cluster.specs["w1"]["availability"] == "pause"
    cluster.specs["w1"]["availability"] = "drain"
    cluster.reboot("w1")
    cluster.assert_clean(w1="drain")


@pytest.mark.parametrize("fact", ["enabled", "active", "engine", "client"])
def test_machine_that_would_not_return_is_refused_before_any_change(cluster, fact):
    cluster.facts["m1"] ^= {fact}
    assert "m1" in cluster.fail() and cluster.changes == []


def test_plan_and_unknown_names_change_nothing(cluster):
    plan = to_json(cluster.reboot(is_plan=True))
    assert [node["name"] for node in plan["nodes"]] == ORDER and plan["nodes"][0]["effects"]["moved"] == ["web"]
    assert "no such node" in cluster.fail("w1", "w9") and "itself" in cluster.fail("self")
    assert cluster.changes == []


def test_job_is_waited_for_and_a_timeout_calls_the_reboot_off(cluster):
    cluster.job_ends_at = 100
    assert "job dump.1 is running" in cluster.fail("w1") and cluster.restarts == []
    cluster.assert_clean()
    cluster.reboot("w1")
    assert cluster.restart_times[0] > cluster.job_ends_at + BOOT_S


def make_obstacle(is_lasting=False):
    return {"service": "web", "text": "web.2 is not ready", "is_lasting": is_lasting}


def test_reboot_waits_for_the_other_members(cluster):
    cluster.list_member_obstacles = lambda: [make_obstacle()] * (cluster.now < 100)
    assert cluster.reboot("w1", is_plan=True).nodes[0].effects.member_waits == ("web.2 is not ready",)
    assert "web.2 is not ready" in (text := cluster.fail("w1")) and "--ignore-service web" in text
    assert cluster.restarts == []
    cluster.assert_clean()
    cluster.reboot("w1")
    assert cluster.restart_times[0] > 100 + BOOT_S


def test_member_that_stops_just_before_the_mark_calls_the_reboot_off(cluster):
    view = make_service_view("dump", mode="replicated-job")
    view["service"]["spec"]["members"] = {}
    cluster.list_services, cluster.job_ends_at = lambda: [make_service_view("web"), view], 1e9
    cluster.list_member_obstacles = lambda: [make_obstacle()] * (REBOOT_LABEL in cluster.specs["w1"]["labels"])
    assert "web.2 is not ready" in cluster.fail("w1", waits_for_jobs=False) and cluster.restarts == []
    cluster.assert_clean()


def test_node_with_two_members_is_refused_unless_the_service_is_ignored(cluster):
    cluster.list_member_obstacles = lambda: [make_obstacle(is_lasting=True)]
    assert "--ignore-service web" in cluster.fail("w1") and cluster.changes == []
    cluster.reboot("w1", ignored_services=("web",))
    assert cluster.restarts == ["w1"]


def test_stop_jobs_does_not_wait(cluster):
    cluster.job_ends_at = 1e9
    cluster.reboot("w1", waits_for_jobs=False)
    assert cluster.restarts == ["w1"]


def test_lost_request_is_repeated_and_a_refused_one_is_reported(cluster):
    cluster.lost_requests = 1
    cluster.reboot("w1")
    cluster.can_reboot = False
    assert "Operation inhibited" in cluster.fail("m2", drains=True) and cluster.restarts == ["w1"]
    cluster.assert_clean()


def test_last_release_reboots_only_without_data_at_risk(monkeypatch):
    cluster = RebootCluster(monkeypatch, program=OLD)
    cluster.abandoned = ["bind mount /srv"]
    assert "swarm cluster upgrade" in cluster.fail() and cluster.changes == []
    cluster.abandoned = []
    assert cluster.reboot("w1").nodes[0].effects.down == ("web",)
    cluster.assert_clean()


def test_only_node_is_never_paused_and_a_killed_run_waits_for_it(monkeypatch):
    cluster = RebootCluster(monkeypatch, "m1")
    cluster.web_node = "m1"
    cluster.before_step = lambda: cluster.violations.extend({cluster.specs["m1"]["availability"]} - {"active"})
    assert cluster.reboot(kill_after=4) is None and list(cluster.rebooted_at) == ["m1"]
    cluster.now += SHUTDOWN_S
    cluster.reboot()
    assert cluster.restarts == ["m1"]
    cluster.assert_clean()


@pytest.mark.parametrize("command", ["upgrade", "reboot"])
@pytest.mark.parametrize("case", ["stopping", "delayed", "by hand"])
def test_manager_that_is_going_down_does_not_count_for_the_quorum(monkeypatch, command, case):
    cluster = RebootCluster(monkeypatch)
    cluster.delay_s, cluster.shutdown_s = (30, 0) if case == "delayed" else (0, 30)
    cluster.order_reboot("m3")
    if case == "by hand":
        cluster.specs["m3"]["labels"].clear()
    if command == "upgrade":
        cluster.run("upgrade", NEWER)
    else:
        cluster.reboot("m2")
    assert cluster.violations == []
    assert cluster.restarts.index("m3") < cluster.restarts.index("m2")


def test_undo_stops_for_a_rebooting_manager_that_accepts_no_login(cluster):
    cluster.run("upgrade", NEWER)
    cluster.restarts.clear()
    cluster.shutdown_s, cluster.without_ssh = 30, {"m3"}
    cluster.order_reboot("m3")
    with pytest.raises(SwarmError, match="quorum"):
        cluster.run("undo", servers=("m1", "m2", "w1"))
    assert cluster.restarts == ["w1", "m3"]
    cluster.run("undo")
    assert cluster.violations == [] and {it.program for it in cluster.nodes} == {NEW}


@pytest.mark.parametrize("kill_after", [2, 3, 4], ids=["announced", "about to be ordered", "rebooted"])
def test_label_of_an_interrupted_run_holds_nothing_up(cluster, kill_after):
    cluster.reboot("m3", kill_after=kill_after)
    cluster.reboot("m2")
    cluster.run("upgrade", NEWER)
    assert cluster.violations == [] and {it.program for it in cluster.nodes} == {NEWER}


@pytest.mark.parametrize("delay_s", [0, 20])
def test_second_worker_waits_for_the_reboot_of_the_first(monkeypatch, delay_s):
    cluster = RebootCluster(monkeypatch, "m1 w1 w2 w3")
    cluster.delay_s, cluster.shutdown_s = delay_s, 20
    cluster.order_reboot("w2")
    cluster.reboot("w3")
    assert cluster.violations == [] and cluster.restarts == ["w2", "w3"]


@pytest.mark.parametrize("drains", [False, True])
@pytest.mark.parametrize("count", [2, 3, 4, 5])
def test_ctrl_c_calls_the_reboot_off_unless_it_has_been_ordered(cluster, count, drains):
    def interrupt():
        if len(cluster.changes) == count:
            cluster.before_step = lambda: None
            raise KeyboardInterrupt

    cluster.before_step = interrupt
    with pytest.raises(BaseExceptionGroup) as caught:
        cluster.reboot("w1", drains=drains)
    assert caught.group_contains(KeyboardInterrupt)
    if cluster.rebooted_at or cluster.restarts or count == 3 + drains:
        cluster.reboot("w1", drains=drains)
        assert cluster.restarts == ["w1"]
    cluster.assert_clean()


def test_node_that_goes_down_while_it_is_prepared_keeps_its_mark(cluster):
    cluster.job_ends_at = 30
    cluster.before_step = lambda: cluster.now > 10 and setattr(cluster.machines["w1"], "is_off", True)
    cluster.fail("w1")
    assert cluster.specs["w1"]["availability"] == "active" and REBOOT_LABEL in cluster.specs["w1"]["labels"]


def test_backup_that_begins_while_the_node_is_prepared_is_waited_for(cluster):
    cluster.job_ends_at = 30
    cluster.has_restic = lambda name: 20 < cluster.now < 200
    cluster.reboot("w1")
    assert cluster.restart_times[0] > 200


def test_service_that_fails_to_move_calls_the_reboot_off(cluster):
    cluster.is_web_stuck = True
    assert "swarm svc why" in cluster.fail("w1") and cluster.restarts == []
    cluster.assert_clean()


def test_only_manager_that_is_locked_is_reported_at_once(monkeypatch):
    cluster = RebootCluster(monkeypatch, "m1", has_autolock=True)
    cluster.web_node, cluster.machines["m1"].is_locked = "m1", True
    assert "run `swarm unlock`" in cluster.fail() and cluster.now < 10


@pytest.mark.parametrize("names", ["m1 w1", "m1 m2 w1"])
def test_one_or_two_locked_managers_are_unlocked(monkeypatch, names):
    cluster = RebootCluster(monkeypatch, names, has_autolock=True)
    cluster.reboot()
    assert cluster.restarts == names.split()[::-1] and all(map(cluster.is_up, cluster.nodes))
    cluster.assert_clean()
