"""Tests the CLI as users and scripts see it: commands with multiple names, output streams, and error wording."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster
from tests.integration.services import run_in_background

pytestmark = pytest.mark.integration

CODE_OUTPUT_LOST = 1


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalCluster]:
    """Start one manager and one worker, shared by the tests that leave them unchanged."""
    with local_cluster() as found:
        found.start("m")
        found.start("w")
        yield found


def create(cluster: LocalCluster, *names: str) -> None:
    for name in names:
        cluster.run("svc", "create", "--name", name, "--replicas", "1", "--detach", "--", "sleep", "600", node="m")


def names(cluster: LocalCluster) -> set[str]:
    return {view["service"]["spec"]["name"] for view in cluster.json("svc", "ls", node="m")}


def run_pipeline(cluster: LocalCluster, words: str, end: str) -> tuple[list[int], str]:
    """Run `swarm WORDS END` in bash, where `end` is a pipe or a redirection. Return the exit codes and stderr."""
    script = f'"$@" {words} {end}; echo "${{PIPESTATUS[@]}}" >&2'
    done = subprocess.run(
        ["bash", "-c", script, "bash", *cluster.build_command()],
        env={"SWARM_SOCKET": cluster.socket("m")},
        capture_output=True,
        text=True,
        timeout=180,
    )
    *lines, codes = done.stderr.splitlines()
    return [int(code) for code in codes.split()], "\n".join(lines)


def test_list_output_is_the_same_with_and_without_options(shared: LocalCluster) -> None:
    """Without options, the leader sends a preformatted table, so that the client imports less code."""
    shared.run("svc", "create", "--name", "listed", "--", "sleep", "600", node="m")
    for node in ("m", "w"):
        for what in ("svc", "node"):
            plain = shared.attempt(what, "ls", node=node)
            typed = shared.attempt(what, "ls", "--format", "table", node=node)
            assert (plain.returncode, plain.stdout, plain.stderr) == (typed.returncode, typed.stdout, typed.stderr)
    shared.run("svc", "rm", "listed", node="m")


# --- multiple names ------------------------------------------------------------------------------------------------------
def test_nothing_is_removed_scaled_or_drained_when_one_of_the_names_is_unknown(shared: LocalCluster) -> None:
    create(shared, "one", "two")
    for arguments in (
        ["svc", "rm", "one", "two", "nope"],
        ["svc", "scale", "one=3", "nope=1"],
        ["svc", "ps", "one", "nope"],
        ["svc", "inspect", "one", "nope"],
        ["node", "drain", "w", "nope"],
        ["node", "pause", "w", "nope"],
        ["node", "demote", "m", "nope"],
        ["node", "rm", "--force", "w", "nope"],
        ["task", "inspect", "one.1", "nope"],
    ):
        done = shared.attempt(*arguments, node="m")
        assert (done.returncode, "nope" in done.stderr, done.stdout) == (1, True, ""), arguments
    assert names(shared) == {"one", "two"}
    assert shared.json("svc", "inspect", "one", node="m")[0]["service"]["spec"]["mode"]["replicas"] == 1
    nodes = shared.json("node", "ls", node="m")
    assert {view["node"]["spec"]["availability"] for view in nodes} == {"active"}
    shared.run("svc", "rm", "one", "two", "one", node="m")
    assert names(shared) == set()


def test_scale_changes_nothing_if_one_service_cannot_be_scaled(shared: LocalCluster) -> None:
    create(shared, "some")
    shared.run("svc", "create", "--name", "all", "--mode", "global", "--detach", "--", "sleep", "600", node="m")
    done = shared.attempt("svc", "scale", "some=3", "all=2", node="m")
    assert done.returncode == 2 and "global" in done.stderr
    assert shared.json("svc", "inspect", "some", node="m")[0]["service"]["spec"]["mode"]["replicas"] == 1
    shared.run("svc", "rm", "some", "all", node="m")


# --- JSON and IDs --------------------------------------------------------------------------------------------------------
def test_mutating_commands_print_objects_as_json_or_ids(shared: LocalCluster) -> None:
    create(shared, "shown")
    id = shared.run("svc", "ls", "-q", node="m").strip()
    scaled = shared.json("svc", "scale", "shown=2", node="m")
    assert [(service["id"], service["spec"]["mode"]["replicas"]) for service in scaled] == [(id, 2)]
    assert shared.json("svc", "update", "shown", "--label-add", "a=b", node="m")["id"] == id
    assert shared.json("svc", "rollback", "shown", node="m")["id"] == id
    for verb, availability in (("pause", "pause"), ("drain", "drain"), ("activate", "active")):
        views = shared.json("node", verb, "w", node="m")
        assert [view["node"]["spec"]["availability"] for view in views] == [availability]
    node = shared.run("node", "pause", "w", "-q", node="m").strip()
    assert shared.json("node", "activate", "w", "-q", node="m") == [node]
    assert shared.json("node", "update", "w", "--label-add", "x=y", node="m")["node"]["spec"]["labels"] == {"x": "y"}
    assert shared.run("node", "update", "w", "--label-rm", "x", "-q", node="m").strip() == node
    assert shared.json("svc", "ls", "-q", node="m") == [id]
    assert shared.run("status", "-q", node="w").strip() == node
    assert [service["id"] for service in shared.json("svc", "rm", "shown", node="m")] == [id]


def test_log_lines_are_json_lines(shared: LocalCluster) -> None:
    shared.run(
        "svc", "create", "--name", "talk", "--restart-condition", "none", "--mode", "replicated-job",
        "--", "sh", "-c", "echo one; echo two >&2", node="m",
    )  # fmt: skip
    lines = shared.run("svc", "logs", "talk", "--format", "json", node="m").splitlines()
    assert sorted(json.loads(line)["line"]["data"] for line in lines) == ["one", "two"]
    shared.run("svc", "rm", "talk", node="m")


# --- output streams ------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("words", ["node ls", "svc ls --format json", "--help", "node ls -q"])
def test_output_to_a_full_disk_fails_with_a_one_line_error(shared: LocalCluster, words: str) -> None:
    codes, told = run_pipeline(shared, words, "> /dev/full")
    assert codes == [CODE_OUTPUT_LOST]
    assert told == "error: the output could not be written: No space left on device"


@pytest.mark.parametrize("words", ["node ls", "node inspect self m w --format json", "svc why quiet"])
def test_closed_output_pipe_is_not_a_failure(shared: LocalCluster, words: str) -> None:
    create(shared, "quiet")
    codes, told = run_pipeline(shared, words, "| true")
    assert (codes, told) == ([0, 0], "")
    shared.run("svc", "rm", "quiet", node="m")


def test_command_keeps_waiting_after_its_output_pipe_closes(shared: LocalCluster) -> None:
    codes, told = run_pipeline(shared, "svc create --name unread -- sleep 600", "2>&1 | true")
    assert (codes, told) == ([0, 0], "")
    assert [view["running"] for view in shared.json("svc", "ls", node="m")] == [1]
    codes, _ = run_pipeline(
        shared, "svc create --name never --constraint node.labels.no==1 --timeout 1s -- true", "2>&1 | true"
    )
    assert codes == [3, 0]
    shared.run("svc", "rm", "unread", "never", node="m")


# --- messages ------------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    "arguments", [["svc", "ls"], ["node", "ls", "--stale"], ["token", "worker"], ["svc", "why", "x"], ["secret", "ls"]]
)
def test_cluster_command_on_a_worker_says_that_it_is_a_worker(shared: LocalCluster, arguments: list[str]) -> None:
    done = shared.attempt(*arguments, node="w")
    assert done.returncode == 4
    assert "this node is a worker" in done.stderr and "control." not in done.stderr


def test_manager_startup_log_contains_no_wire_tag_errors(tmp_path: Path) -> None:
    with local_cluster() as cluster:
        cluster.start("m")
        told = cluster.log("m")
        assert "dispatcher.open_session is" not in told


@pytest.mark.parametrize("where", ["/proc/no-state", "file", "file/below"])
def test_unusable_state_directory_gives_the_same_error_detached_or_not(tmp_path: Path, where: str) -> None:
    (tmp_path / "file").write_text("not a directory")
    directory = str(tmp_path / where)
    with local_cluster() as cluster:
        found = [cluster.attempt("up", "--state-dir", directory, *end) for end in ([], ["--detach"])]
    assert [done.returncode for done in found] == [1, 1]
    assert found[0].stderr == found[1].stderr
    assert directory in found[0].stderr or str(tmp_path / "file") in found[0].stderr


def test_unreachable_manager_exits_with_code_4_detached_or_not(shared: LocalCluster, tmp_path: Path) -> None:
    token = shared.run("token", "worker", "-q", node="m").strip()
    for end in ([], ["--detach"]):
        done = shared.attempt(
            "join", "127.0.0.1:1", "--state-dir", str(tmp_path / "n"), *end, env={"SWARM_TOKEN": token}
        )
        assert (done.returncode, "127.0.0.1:1" in done.stderr) == (4, True), done.stderr


def test_printed_join_command_uses_env_token_and_token_argument_warns(shared: LocalCluster) -> None:
    shown = shared.attempt("token", "worker", node="m")
    assert "own machine can reach 127.0.0.1:" in shown.stderr and "--advertise" in shown.stderr
    line = next(line.strip() for line in shown.stdout.splitlines() if "swarm join" in line)
    assert line.startswith("SWARM_TOKEN=SWARM-1-") and "--token" not in line
    token, address = line.partition("=")[2].split()[0], line.split()[-2]
    assert line.endswith(" --detach")
    done = shared.attempt(
        "join", address, "--token", token[:-4], "--state-dir", str(shared.directory / "x"), "--detach"
    )
    assert done.returncode == 1
    assert "process list" in done.stderr and "SWARM_TOKEN" in done.stderr and token[:-4] not in done.stderr


# --- Ctrl-C --------------------------------------------------------------------------------------------------------------
def run_and_interrupt(cluster: LocalCluster, *arguments: str, after: str) -> tuple[int, str]:
    """Run a command and send it SIGINT once it prints `after`. Return its exit code and remaining output."""
    with run_in_background(
        cluster.build_command(*arguments),
        env={"SWARM_SOCKET": cluster.socket("m")},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        preexec_fn=lambda: signal.signal(
            signal.SIGINT, signal.SIG_DFL
        ),  # a shell's background jobs inherit an ignored SIGINT
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            if after in line:
                break
        process.send_signal(signal.SIGINT)
        rest = process.stdout.read()
        return process.wait(), rest


def test_interrupting_follow_is_silent_and_interrupting_wait_gives_a_hint(shared: LocalCluster) -> None:
    shared.run("svc", "create", "--name", "said", "--", "sh", "-c", "echo hello; sleep 600", node="m")
    assert run_and_interrupt(shared, "svc", "logs", "said", "--follow", after="hello") == (130, "")
    never = ["svc", "create", "--name", "never", "--constraint", "node.labels.no==1", "--", "true"]
    code, told = run_and_interrupt(shared, *never, after="no suitable node")
    assert (code, told) == (
        3,
        "no longer waiting: the update of never continues; run `swarm svc ps never` to see the progress\n",
    )
    shared.run("svc", "rm", "said", "never", node="m")
