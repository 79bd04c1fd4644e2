"""Tests the volume commands against two real daemons, each with its own engine. Run with `-s` to see the transcript."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from swarm.testing.daemons import local_cluster, wait_until
from tests.integration.test_networks import IMAGE, MultiHostCluster
from tests.lab.engines import machines

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

PROGRAM = "trap exit TERM; echo started >>/data/log; while :; do sleep 1 & wait; done"


class Operator:
    """A simulated operator who runs commands on the manager. The helper methods refer to the volume `data`."""

    def __init__(self, spread: MultiHostCluster) -> None:
        self._spread = spread

    def run(self, line: str, code: int = 0) -> str:
        """Return the command's stdout and stderr, after checking its exit code."""
        done = self._spread.cluster.attempt(*line.split(), node="m")
        print(f"$ swarm {line}\n{done.stderr}{done.stdout}")
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr

    def inspect(self) -> Any:
        return json.loads(self._spread.run("volume", "inspect", "data", "--format", "json"))[0]

    def find_directories(self, role: str) -> list[str]:
        return [one["id"] for one in self.inspect()["directories"] if one["role"] == role]

    def locate(self, node: str) -> Path:
        return Path(self._spread.on[node].docker("volume", "inspect", "--format", "{{.Mountpoint}}", "data").strip())

    def wait_for_task(self, node: str, starts: int) -> None:
        """Wait until the log in the volume on `node` records `starts` starts of the service."""
        log = self.locate(node) / "log"
        wait_until(lambda: log.exists() and len(log.read_text().split()) == starts, f"start {starts} on {node}")


def test_move_prune_and_promote(image_builder: Callable[[Any], str], tmp_path: Path) -> None:
    with machines(2, image_builder) as (one, other), local_cluster() as cluster:
        spread = MultiHostCluster(cluster, {"m": one, "w": other})
        operator = Operator(spread)
        spread.start("m", "up")
        spread.run("svc", "create", "--name", "db", "--mount", "type=volume,source=data,target=/data", "--image", IMAGE,
                   "--no-resolve-image", "--", "sh", "-c", PROGRAM)  # fmt: skip
        spread.start("w", "join", f"{one.address}:4242", token=spread.run("token", "worker", "-q").strip())
        operator.wait_for_task("m", 1)

        # An export of the running service becomes a volume on the other node, and `cp` reads and writes that volume.
        operator.run(f"volume export data -o {tmp_path}/data.tar")
        assert "restarts db" in operator.run(f"volume import data {tmp_path}/data.tar", code=2)
        assert "spare was imported on w" in operator.run(f"volume import spare {tmp_path}/data.tar --node w")
        operator.run(f"cp {tmp_path}/data.tar volume/spare:/renamed")
        operator.run(f"cp volume/spare:/ {tmp_path}")
        assert sorted(path.name for path in (tmp_path / "spare").iterdir()) == ["log", "renamed"]

        # A move leaves behind a superseded directory whose data is included in the new primary.
        assert "data is on w" in operator.run("volume move data w")
        operator.wait_for_task("w", 2)
        assert "superseded" in operator.run("volume inspect data")
        assert "swarm volume prune data" in cluster.attempt("doctor", node="m").stdout
        operator.run("volume prune data", code=2)
        pruned = operator.run("volume prune data --yes")
        assert "frees up to 8 B" in pruned and "deleted m" in pruned
        assert operator.find_directories("superseded") == []

        # Promoting a replica discards later writes, which are kept on the old primary's node.
        operator.run("volume update data --copies 1 --copy-every 1h --copy-max-age 2h")
        wait_until(lambda: operator.inspect()["volume"]["copies"]["kept"], "the first copy")
        (replica,) = operator.find_directories("replica")
        (operator.locate("w") / "late").write_text("written after the copy")
        operator.run(f"volume promote data {replica} --yes")
        operator.wait_for_task("m", 3)
        assert not (operator.locate("m") / "late").exists()
        wait_until(lambda: any(".lost-" in id for id in operator.find_directories("superseded")), "data is set aside")
        operator.run("volume inspect data")

        # Undo the promotion.
        (lost,) = operator.find_directories("superseded")
        operator.run(f"volume promote data {lost} --yes")
        operator.wait_for_task("w", 3)
        assert (operator.locate("w") / "late").exists()

        # A deleted primary blocks the volume until the operator accepts an empty one.
        operator.run("svc scale db=0")
        wait_until(lambda: not other.docker("ps", "--quiet").strip(), "the container has stopped")
        other.docker("container", "prune", "--force")
        other.docker("volume", "rm", "data")
        operator.run("svc scale db=1 --detach")
        wait_until(lambda: operator.inspect()["problem"], "the volume is blocked")
        assert "(blocked)" in operator.run("volume ls")
        assert "volume data is missing on w" in operator.run("doctor", code=1)
        operator.run("volume promote data w --empty --yes")
        operator.wait_for_task("w", 1)

        # Quarantined data is deleted only if it is named explicitly.
        operator.run("volume inspect data")
        lost = operator.find_directories("superseded")[0]
        assert "exists nowhere else" in operator.run(f"volume prune data {lost} --yes")
        assert lost not in operator.find_directories("superseded")

        events = operator.run("events --since 1h --until 0s --filter type=volume")
        assert [events.count(f"data {action}:") for action in ("move", "promote")] == [1, 3]
        assert "data set-aside:" in events


def test_stack_rule_renamed_stack_and_aborted_move(image_builder: Callable[[Any], str], tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"
    service = {"image": IMAGE, "command": ["sh", "-c", PROGRAM], "volumes": ["data:/data"], "network_mode": "bridge"}
    volume = {"x-copies": {"count": 1, "every": "1h", "max_age": "3h"}}
    file.write_text(json.dumps({"services": {"db": service}, "volumes": {"data": volume}}))
    with machines(2, image_builder) as (one, other), local_cluster() as cluster:
        spread = MultiHostCluster(cluster, {"m": one, "w": other})
        operator = Operator(spread)
        spread.start("m", "up")
        deploy = f"stack deploy --resolve-image never -f {file}"
        assert "max age 10800 s" in operator.run(f"{deploy} old")
        assert "max_age: 10800000ms" in operator.run("stack export old")
        assert "nothing to change" in operator.run(f"{deploy} --plan old")
        spread.start("w", "join", f"{one.address}:4242", token=spread.run("token", "worker", "-q").strip())

        # A standalone container blocks the move until the target node is lost.
        one.docker("run", "--detach", "--network", "none", "--volume", "old_data:/data", IMAGE, "sleep", "600")
        operator.run("volume move old_data w --timeout 3s", code=3)
        cluster.run("stop", node="w")
        assert "was aborted: node w is down" in operator.run("volume move old_data w", code=1)
        assert "Aborted move" in operator.run("volume inspect old_data")
        assert "  - volume old_data: move failed" in operator.run("doctor", code=1)
        assert "volume old_data failed to move to w" in operator.run("doctor --format json", code=1)
        assert "old_data abort:" in operator.run("events --since 1h --until 0s --filter action=abort")

        operator.run("stack rm old")
        assert "set `name: old_data` on the volume" in operator.run(f"{deploy} --plan new")
        operator.run("volume rm old_data")
