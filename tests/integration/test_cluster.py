"""End-to-end tests with real daemons on loopback: form a cluster, run a service, lose nodes, and recover."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.testing.daemons import LocalCluster, is_process_alive, local_cluster, wait_until
from tests.integration.services import run_in_background

pytestmark = pytest.mark.integration


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with local_cluster() as found:
        yield found


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalCluster]:
    """Start one manager and one worker, shared by the tests that leave them unchanged."""
    with local_cluster() as found:
        found.start("m")
        found.start("w")
        yield found


def tasks(cluster: LocalCluster, service: str, node: str = "m") -> list[Any]:
    return [
        view
        for view in cluster.json("svc", "ps", service, "--running", node=node)
        if view["task"]["status"]["state"] == "running"
    ]


def states(cluster: LocalCluster, node: str = "m") -> dict[str, str]:
    return {
        view["node"]["description"]["hostname"]: view["node"]["status"]["state"]
        for view in cluster.json("node", "ls", node=node)
    }


def sleeper(name: str, replicas: int = 2, *more: str) -> list[str]:
    return [
        "svc",
        "create",
        "--name",
        name,
        "--replicas",
        str(replicas),
        "--timeout",
        "120s",
        *more,
        "--",
        "sleep",
        "600",
    ]


# --- everyday commands -------------------------------------------------------------------------------------------------
def test_a_service_is_created_scaled_updated_explained_and_removed(shared: LocalCluster) -> None:
    created = shared.attempt(*sleeper("day"), node="m")
    assert created.returncode == 0, created.stderr
    assert "2 of 2 running and stable" in created.stderr
    assert len(tasks(shared, "day")) == 2
    shared.run("svc", "scale", "day=4", "--timeout", "120s", node="m")
    before = tasks(shared, "day")
    assert sorted(view["task"]["slot"] for view in before) == [1, 2, 3, 4]
    shared.run("svc", "update", "day", "--env-add", "A=1", "--update-parallelism", "0", "--timeout", "120s", node="m")
    after = tasks(shared, "day")
    assert len(after) == 4
    assert not {view["task"]["id"] for view in before} & {view["task"]["id"] for view in after}
    assert "day" in shared.run("svc", "ls", node="m")
    assert "sleep 600" in shared.run("svc", "inspect", "day", node="m")
    why = shared.run("svc", "why", "day", node="m")
    assert "day.1" in why and "running on" in why
    shared.run("svc", "rm", "day", "--timeout", "120s", node="m")
    assert shared.run("svc", "ls", "-q", node="m") == ""
    for view in after:
        assert not is_process_alive(view["task"]["status"]["pid"])


def test_task_logs_are_collected_from_all_nodes(shared: LocalCluster) -> None:
    shared.run(
        "svc", "create", "--name", "talk", "--replicas", "2", "--timeout", "120s",
        "--", "sh", "-c", "echo trouble >&2; echo hello from {{.Task.Slot}}; sleep 600", node="m",
    )  # fmt: skip
    wait_until(
        lambda: shared.attempt("svc", "logs", "talk", node="m").stdout.count("hello from") == 2, "both have spoken"
    )
    done = shared.attempt("svc", "logs", "talk", node="m")
    assert "hello from 1" in done.stdout and "hello from 2" in done.stdout
    assert done.stderr.count("trouble") == 2
    shared.run("svc", "rm", "talk", "--timeout", "120s", node="m")


def test_ids_names_and_id_prefixes_are_accepted_everywhere(shared: LocalCluster) -> None:
    shared.run(*sleeper("ids", 1), node="m")
    id = shared.run("svc", "ls", "-q", node="m").strip()
    assert shared.json("svc", "inspect", id[:8], node="m")[0]["service"]["id"] == id
    task = shared.run("svc", "ps", "ids", "-q", node="m").strip()
    assert shared.json("task", "inspect", task[:10], node="m")[0]["task"]["id"] == task
    assert shared.json("task", "inspect", "ids.1", node="m")[0]["task"]["id"] == task
    node = shared.json("node", "inspect", "w", node="m")[0]["node"]["id"]
    assert shared.json("node", "inspect", node[:10], node="m")[0]["node"]["id"] == node
    shared.run("svc", "rm", id[:8], "--timeout", "120s", node="m")


def test_unsatisfiable_constraint_times_out_with_reason_and_exit_code_3(shared: LocalCluster) -> None:
    done = shared.attempt(
        "svc", "create", "--name", "picky", "--constraint", "node.labels.zone==mars", "--timeout", "1s",
        "--", "sleep", "600", node="m",
    )  # fmt: skip
    assert done.returncode == 3
    assert "not converged after 1 s" in done.stderr
    why = shared.run("svc", "why", "picky", node="m")
    assert "constraint" in why and "to place it:" in why
    shared.run("node", "update", "w", "--label-add", "zone=mars", node="m")
    wait_until(lambda: len(tasks(shared, "picky")) == 1, "the label unblocks it")
    shared.run("node", "update", "w", "--label-rm", "zone", node="m")
    shared.run("svc", "rm", "picky", "--timeout", "120s", node="m")


def test_drained_node_loses_its_tasks_and_paused_node_gets_no_new_ones(shared: LocalCluster) -> None:
    shared.run(*sleeper("move", 4), node="m")
    shared.run("node", "drain", "w", "--timeout", "120s", node="m")
    assert {view["node_name"] for view in tasks(shared, "move")} == {"m"}
    shared.run("node", "activate", "w", node="m")
    shared.run("node", "pause", "m", node="m")
    shared.run("svc", "scale", "move=6", "--timeout", "120s", node="m")
    assert sorted(view["node_name"] for view in tasks(shared, "move")) == ["m"] * 4 + ["w"] * 2
    shared.run("node", "activate", "m", node="m")
    shared.run("svc", "rm", "move", "--timeout", "120s", node="m")


# --- user errors ---------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (["svc", "create", "--nme", "x", "--", "true"], 2, "--nme"),
        (["svc", "create", "--name", "x"], 2, "nothing to run"),
        (["svc", "create", "--name", "-x", "--", "true"], 1, "not allowed"),
        (["svc", "create", "--name", "x", "--constraint", "zone=a", "--", "true"], 1, "zone=a"),
        (["svc", "create", "--name", "x", "--reserve-cpu", "much", "--", "true"], 2, "--reserve-cpu"),
        (["svc", "create", "--name", "x", "--mode", "sometimes", "--", "true"], 2, "sometimes"),
        (["svc", "inspect", "nosuch"], 1, "nosuch"),
        (["svc", "scale", "nosuch"], 2, "NAME=N"),
        (["svc", "rm", "nosuch"], 1, "nosuch"),
        (["node", "inspect", "nosuch"], 1, "nosuch"),
        (["node", "rm", "w"], 1, "ready"),
        (["node", "rm", "m"], 1, "manager"),
        (["task", "inspect", "nosuch"], 1, "nosuch"),
        (["svc", "ls", "--format", "xml"], 2, "xml"),
        (["leave"], 1, "last manager"),
    ],
)
def test_invalid_command_gets_a_clear_error_and_leaves_nodes_ready(
    shared: LocalCluster, arguments: list[str], code: int, words: str
) -> None:
    done = shared.attempt(*arguments, node="m")
    assert done.returncode == code, done.stderr
    assert words in done.stderr
    assert "Traceback" not in done.stderr
    assert states(shared) == {"m": "ready", "w": "ready"}


def test_duplicate_service_name_is_rejected_case_insensitively(shared: LocalCluster) -> None:
    shared.run(*sleeper("taken", 1), node="m")
    done = shared.attempt(*sleeper("TAKEN", 1), node="m")
    assert (done.returncode, "is taken" in done.stderr) == (1, True)
    shared.run("svc", "rm", "taken", "--timeout", "120s", node="m")


def test_without_a_daemon_the_exit_code_is_4(tmp_path: Path) -> None:
    with local_cluster() as empty:
        done = empty.attempt("svc", "ls", "--socket", str(tmp_path / "none.sock"))
        assert done.returncode == 4
        assert "swarm up" in done.stderr


def test_wrong_foreign_and_rotated_tokens_are_refused_and_nothing_is_left_behind(shared: LocalCluster) -> None:
    worker = shared.run("token", "worker", "-q", node="m").strip()
    shared.run("token", "worker", "--rotate", "-q", node="m")
    wrong_digest = worker.replace(worker.split("-")[2], "0" * len(worker.split("-")[2]))
    for number, (token, words) in enumerate(
        [("nonsense", "token"), (wrong_digest, "cluster"), (worker, "token"), (worker[:-3], "token")]
    ):
        name = f"refused-{number}"
        done = shared.attempt(
            "join", shared.addresses["m"], "--state-dir", str(shared.directory / name), "--detach", "--token", "-",
            stdin=token + "\n",
        )  # fmt: skip
        assert done.returncode == 1, done.stderr
        assert words in done.stderr
        assert token not in done.stderr
        assert not (shared.directory / name / "node.json").exists()
    assert states(shared) == {"m": "ready", "w": "ready"}


def test_single_use_token_admits_only_one_node(cluster: LocalCluster) -> None:
    cluster.start("m")
    token = cluster.run("token", "worker", "--uses", "1", "--expires", "1h", "-q", node="m").strip()
    (entry,) = json.loads(cluster.run("token", "ls", "--format", "json", node="m"))
    assert entry["uses_left"] == 1 and token[-25:] not in str(entry)

    def join(name: str) -> subprocess.CompletedProcess[str]:
        return cluster.attempt(
            "join", cluster.addresses["m"], "--state-dir", str(cluster.directory / name), "--listen", "127.0.0.1:0",
            "--hostname", name, "--executor", "process", "--detach", env={"SWARM_TOKEN": token},
        )  # fmt: skip

    first = join("w1")
    assert first.returncode == 0, first.stderr
    second = join("w2")
    assert second.returncode == 1 and "used up" in second.stderr and token not in second.stderr
    assert json.loads(cluster.run("token", "ls", "--format", "json", node="m")) == []
    cluster.run("stop", "--state-dir", str(cluster.directory / "w1"))


def test_busy_foreign_or_already_joined_state_directory_is_rejected(shared: LocalCluster, tmp_path: Path) -> None:
    busy = shared.attempt("up", "--state-dir", str(shared.directory / "m"), "--detach")
    assert busy.returncode == 1 and "is already running" in busy.stderr
    (tmp_path / "photos").mkdir()
    (tmp_path / "photos" / "cat.jpg").write_text("miaow")
    foreign = shared.attempt("up", "--state-dir", str(tmp_path / "photos"), "--detach")
    assert foreign.returncode == 1 and "is not a node's state directory" in foreign.stderr
    assert [entry.name for entry in (tmp_path / "photos").iterdir()] == ["cat.jpg"]
    joined = shared.attempt(
        "join", shared.addresses["m"], "--state-dir", str(shared.directory / "w"), "--detach",
        env={"SWARM_TOKEN": shared.run("token", "worker", "-q", node="m").strip()},
    )  # fmt: skip
    assert joined.returncode == 1


def test_port_in_use_error_names_the_address(shared: LocalCluster, tmp_path: Path) -> None:
    address = shared.addresses["m"]
    done = shared.attempt("up", "--state-dir", str(tmp_path / "n"), "--listen", address, "--detach")
    assert done.returncode == 1
    assert address in done.stderr and "in use" in done.stderr
    names = {entry.name for entry in (tmp_path / "n").iterdir()}
    assert names <= {"lock", "swarm.log"}, "a cluster that never began is not there the next time"


def test_status_says_that_a_worker_listens_only_as_a_manager(shared: LocalCluster) -> None:
    address = shared.json("status", node="w")["listen_address"]
    assert f"Listens at: {address} (if promoted to manager)" in " ".join(shared.run("status", node="w").split())


def test_manager_keeps_its_old_address_if_the_new_port_is_in_use(shared: LocalCluster, cluster: LocalCluster) -> None:
    cluster.start("m")
    cluster.run("stop", node="m")
    state = ("--state-dir", str(cluster.directory / "m"))
    done = cluster.attempt("up", *state, "--listen", shared.addresses["m"], "--detach")
    assert done.returncode == 1 and "in use" in done.stderr
    cluster.run("up", *state, "--detach")
    assert f"Listens at: {cluster.addresses['m']}" in " ".join(cluster.run("status", node="m").split())


def test_stop_with_processes_flag_also_stops_the_tasks(cluster: LocalCluster) -> None:
    """The systemd unit runs this command at host shutdown. Running it again with no daemon is not an error."""
    cluster.start("m")
    script = "trap 'echo bye; exit 0' INT; echo up; while :; do sleep 0.05; done"
    cluster.run("svc", "create", "--name", "s", "--stop-signal", "SIGINT", "--", "sh", "-c", script, node="m")
    done = cluster.attempt("stop", "--processes", node="m")
    assert (done.returncode, done.stderr) == (0, "stopping 1 task, which may take 10 s\n")
    assert cluster.task_pids() == []
    state = ("--state-dir", str(cluster.directory / "m"))
    assert cluster.attempt("stop", "--processes", *state).returncode == 0
    assert cluster.attempt("stop", *state).returncode == 4
    cluster.run("up", *state, "--detach")
    wait_until(lambda: "its node went down" in cluster.run("svc", "ps", "s", node="m"), "the old task has failed")
    wait_until(lambda: cluster.run("svc", "logs", "s", node="m").split().count("up") == 2, "it has a successor")


@pytest.mark.needs("pid-namespace")
def test_daemon_in_its_own_pid_namespace_can_be_stopped(cluster: LocalCluster) -> None:
    """The daemon reports PID 1, or another PID that belongs to a different process in this namespace."""
    apart = ("unshare", "--pid", "--fork", "--mount-proc", "--kill-child")
    cluster.start("m")
    cluster.run("stop", node="m")
    state = ("--state-dir", str(cluster.directory / "m"))
    with run_in_background([*apart, *cluster.build_command("up", *state)], stderr=subprocess.DEVNULL) as daemon:
        wait_until(lambda: cluster.attempt("status", node="m").returncode == 0, "it answers")
        assert cluster.attempt("stop", node="m").returncode == 0
        assert daemon.wait(timeout=180) == 0


def test_corrupt_or_missing_node_file_is_reported(cluster: LocalCluster) -> None:
    cluster.start("m")
    cluster.run("stop", node="m")
    (cluster.directory / "m" / "node.json").write_text("{")
    done = cluster.attempt("up", "--state-dir", str(cluster.directory / "m"), "--detach")
    assert done.returncode == 1
    assert "node.json is damaged" in done.stderr
    key = (cluster.directory / "m" / "pki" / "node.pem").read_bytes()
    (cluster.directory / "m" / "node.json").unlink()
    done = cluster.attempt("up", "--state-dir", str(cluster.directory / "m"), "--detach")
    assert done.returncode == 1
    assert "node.json is damaged: the file is missing" in done.stderr
    assert (cluster.directory / "m" / "pki" / "node.pem").read_bytes() == key


def test_token_argument_does_not_stay_in_the_process_list(cluster: LocalCluster) -> None:
    cluster.start("m")
    token = cluster.run("token", "worker", "-q", node="m").strip()
    command = cluster.build_command(
        "join", cluster.addresses["m"], "--token", token, "--state-dir", str(cluster.directory / "w"),
        "--hostname", "w", "--executor", "process", "--detach",
    )  # fmt: skip
    # a real process: a forked one would show the fork server's command line
    subprocess.run(command, check=True, capture_output=True)
    cluster.names.append("w")
    arguments = Path(f"/proc/{cluster.pid('w')}/cmdline").read_bytes()
    environment = Path(f"/proc/{cluster.pid('w')}/environ").read_bytes()
    assert token.encode() not in arguments + environment


# --- node failures -------------------------------------------------------------------------------------------------------
def test_killed_manager_keeps_acknowledged_writes_and_restarts_no_task(
    cluster: LocalCluster,
) -> None:
    cluster.start("m")
    cluster.start("w")
    cluster.run(*sleeper("stay", 4), node="m")
    before = {view["task"]["id"]: view["task"]["status"]["pid"] for view in tasks(cluster, "stay")}
    written = 0
    for round_number in range(3):
        for _ in range(3):
            cluster.run("node", "update", "w", "--label-add", f"n{written}=yes", node="m")
            written += 1
        cluster.kill("m")
        cluster.start("m")
        wait_until(lambda: states(cluster) == {"m": "ready", "w": "ready"}, f"all are ready, round {round_number}")
    labels = cluster.json("node", "inspect", "w", node="m")[0]["node"]["spec"]["labels"]
    assert {f"n{number}" for number in range(written)} <= set(labels)
    after = {view["task"]["id"]: view["task"]["status"]["pid"] for view in tasks(cluster, "stay")}
    assert after == before
    assert all(is_process_alive(pid) for pid in after.values())


def test_restarted_worker_adopts_its_tasks_and_detects_those_that_exited(
    cluster: LocalCluster,
) -> None:
    cluster.start("m")
    cluster.start("w")
    flags = ("--constraint", "node.hostname==w", "--restart-delay", "0s", "--replace-after", "1m")
    cluster.run(*sleeper("adopt", 3, *flags), node="m")
    before = {view["task"]["id"]: view["task"]["status"]["pid"] for view in tasks(cluster, "adopt")}
    cluster.kill("w")
    ended = min(before, key=lambda id: before[id])
    os.killpg(os.getpgid(before[ended]), signal.SIGKILL)
    cluster.start("w")
    wait_until(lambda: len(tasks(cluster, "adopt")) == 3 and states(cluster)["w"] == "ready", "three run again")
    wait_until(
        lambda: ended not in {view["task"]["id"] for view in tasks(cluster, "adopt")}, "the dead one is replaced"
    )
    after = {view["task"]["id"]: view["task"]["status"]["pid"] for view in tasks(cluster, "adopt")}
    survivors = {id: pid for id, pid in before.items() if id != ended}
    assert survivors.items() <= after.items()


def leave(cluster: LocalCluster, node: str, *options: str) -> str:
    """Run `swarm leave` and return its stderr. Assert that the daemon exited and that its state directory can be reused."""
    daemon = int(json.loads(cluster.run("status", "--format", "json", node=node))["pid"])
    left = cluster.attempt("leave", *options, node=node)
    assert left.returncode == 0, left.stderr
    assert not is_process_alive(daemon)
    assert not (cluster.directory / node / "node.json").exists()
    return left.stderr


def test_stop_keeps_tasks_running_but_leave_stops_them(cluster: LocalCluster) -> None:
    cluster.start("m")
    cluster.start("w")
    cluster.run(*sleeper("linger", 2, "--constraint", "node.hostname==w"), node="m")
    pids = [view["task"]["status"]["pid"] for view in tasks(cluster, "linger")]
    cluster.run("stop", node="w")
    assert all(is_process_alive(pid) for pid in pids)
    cluster.start("w")
    wait_until(lambda: states(cluster)["w"] == "ready", "the worker is back")
    assert [view["task"]["status"]["pid"] for view in tasks(cluster, "linger")] == pids
    assert "could be told" not in leave(cluster, "w")
    wait_until(lambda: not any(is_process_alive(pid) for pid in pids), "its tasks have ended")
    wait_until(lambda: set(states(cluster)) == {"m"}, "its record is gone")
    assert "could be told" not in leave(cluster, "m", "--force"), "the last manager has nobody to tell"


def test_tasks_of_a_lost_node_are_replaced_elsewhere(cluster: LocalCluster) -> None:
    cluster.start("m")
    cluster.start("w")
    cluster.run(*sleeper("heal", 4, "--replace-after", "1s", "--restart-delay", "0s"), node="m")
    lost = [view["task"]["status"]["pid"] for view in tasks(cluster, "heal") if view["node_name"] == "w"]
    assert lost
    cluster.kill("w")
    for pid in lost:
        os.killpg(os.getpgid(pid), signal.SIGKILL)
    wait_until(lambda: states(cluster)["w"] in ("disconnected", "down"), "the loss is shown")
    wait_until(lambda: [view["node_name"] for view in tasks(cluster, "heal")] == ["m"] * 4, "all run on the other")
