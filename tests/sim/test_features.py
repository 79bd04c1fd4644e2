"""Tests that the random scenarios cover every write request that an operator can send, and that each seed selects its
features reproducibly.

A new request has to be classified here. If it writes, a feature in `storm/features` has to send it.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping
from functools import partial
from itertools import cycle
from typing import Final

import pytest

import swarm.wire.messages.all  # noqa: F401  # declares every message
from swarm.ca.identity import PeerRole
from swarm.testing.faults import FAULTS
from swarm.testing.world import World, run_world
from swarm.wire.registry import find_declaration_by_class, list_declarations
from tests.sim.runner import Setting
from tests.sim.storm import files, locking, storm
from tests.sim.storm.features.catalog import ALL, FEATURES, NONE, RANDOM, RARITIES, select_features
from tests.sim.storm.storm import Storm

WRITES: Final = frozenset("""
    alerts.add_webhook alerts.remove_webhooks
    backups.add_target backups.back_up_volume backups.remove_target backups.set_policy backups.start_operations
    backups.update_target restores.cancel restores.confirm restores.start restores.start_fenced
    verifications.cancel verifications.start
    certificates.remove certificates.renew certificates.set
    ca.join control.cluster.update control.node.fence control.node.remove control.node.rotate_keys control.node.update
    control.run.start control.service.create control.service.remove control.service.rollback control.service.update
    control.token control.unlock_key drills.start driver-volumes.create driver-volumes.update exec.run
    files.create files.remove files.update images.offer images.prune images.prune_all images.remove images.renew_login
    images.create_login uploads.chunk uploads.complete uploads.open
    images.spread networks.create networks.remove node.leave node.stop node.unlock
    one-off.remove people.login people.remove people.renew people.write rebalancer.begin rebalancer.call_off root.rotate
    people.token.create people.token.revoke
    routes.set_maintenance stacks.deploy stacks.remove stacks.rollback
    token.create token.remove volumes.copies volumes.move volumes.promote volumes.prune volumes.remove volumes.update
    volumes.prune_anonymous compose.step
""".split())  # noqa: SIM905  # fmt: skip
"""Requests that can change the cluster or a machine, at least with some arguments."""
READS: Final = frozenset("""
    alerts.list alerts.list_webhooks alerts.test_webhooks
    backups.follow_operation backups.list backups.list_targets control.recovery.get restores.get verifications.get
    certificates.list compose.find compose.read
    ca.root control.backup control.cluster.get control.cluster.watch control.events control.foresee control.logs control.names
    control.node.get control.node.list control.node.progress control.service.get control.service.history control.service.list
    control.service.progress control.service.why control.task.get control.task.list doctor.examine drills.report
    examiner.examine examiner.waits_for_key files.get files.list files.read images.list images.lookup images.origin images.resolve
    images.inspect_registry images.find_newer
    networks.get networks.list node.status people.list people.whoami rebalancer.plan root.get root.progress scaling.usage
    people.ssh_accounts
    people.token.exchange routes.list routes.progress traffic.get traffic.logs traffic.outcomes usage.history usage.latest
    token.list volumes.get volumes.list volumes.list_directories agent.check_leave audit.read
    stacks.check_copy stacks.history stacks.locate_paths stacks.paths stacks.progress stacks.upload
    volumes.list_anonymous losses.node_update losses.promotion what_if.node_volumes
    losses.cluster_retention losses.node_removal losses.service_removal losses.service_rollback losses.volume_retention
""".split())  # noqa: SIM905  # fmt: skip
NOT_COMMANDS: Final[Mapping[str, str]] = {
    "ca.renew_expired": "only daemons send it; it is open to all because their certificate has expired",
    "docker.connect": "it opens a tunnel to the Docker API, which sends the requests above",
}
SUBSETS: Final = (
    ALL, "volumes,copies", "images,schedules,fencing", "users,releases", "volume-backups", "alerts,certificates,one-off",
    "inspection",
)  # fmt: skip
"""The feature sets that the seeds cycle through. A small subset reaches its rare commands sooner."""
SEEDS: Final = [str(number) for number in range(1, 141)]
"""The seeds to run. The test stops once all writes were sent; the rest are a margin, since any product change alters
the scenarios.
"""


def test_every_operator_request_is_classified_once() -> None:
    tags = [
        one.tag
        for one in list_declarations()
        if one.roles & {PeerRole.LOCAL, PeerRole.PERSON} and one.cls.__module__.startswith("swarm.")
    ]
    assert sorted([*WRITES, *READS, *NOT_COMMANDS]) == tags


@pytest.mark.timeout(3600)  # two minutes of CPU time, on a core that it may share with five other testers
def test_every_write_request_is_sent_by_a_random_scenario(monkeypatch: pytest.MonkeyPatch) -> None:
    # Use busier operators and fewer kinds of faults than usual, so that a few seeds reach the rare commands.
    monkeypatch.setattr(storm, "ACTIONS_S", 0.4)
    monkeypatch.setattr(files, "CHANGES_S", 2.0)
    monkeypatch.setattr(locking, "STORIES", 1)
    monkeypatch.setattr(storm, "FAULTS", {name: FAULTS[name] for name in ("leave", "power")})
    unsent = set(WRITES)

    def note(message: object) -> None:
        if (declaration := find_declaration_by_class(type(message))) is not None:
            unsent.discard(declaration.tag)

    async def story(features: str, world: World) -> None:
        world.checkers.on_message.append(note)
        await Storm(1, 2, 0.5, features, is_brief=True)(world)

    for seed, features in zip(SEEDS, cycle(SUBSETS), strict=False):
        outcome = run_world(seed, partial(story, features))
        assert outcome.violations == [], f"seed {seed}"
        if "manager unlocked" in outcome.probes:  # a locked daemon answers it before any actor runs
            unsent.discard("node.unlock")
        if not unsent:
            return
    pytest.fail(f"no story sends {sorted(unsent)}: add an action to a feature in tests/sim/storm/features")


def test_required_features_are_enabled_and_come_first() -> None:
    assert select_features("tunnels", "1") == ["containers", "networks", "tunnels"]
    for name, feature in FEATURES.items():
        assert set(feature.requires) <= set(select_features(name, "1")[:-1])


def test_seeds_enable_different_features() -> None:
    subsets = [select_features(RANDOM, seed) for seed in SEEDS]
    assert len({tuple(subset) for subset in subsets}) > len(SEEDS) / 2
    assert {name for subset in subsets for name in subset} == set(RARITIES)
    assert select_features(NONE, "1") == []


def test_unknown_feature_is_refused() -> None:
    with pytest.raises(ValueError, match="unknown feature 'volums'"):
        select_features("images,volums", "1")


def test_listing_the_random_features_explicitly_replays_the_scenario() -> None:
    named = ",".join(select_features(RANDOM, "twin"))
    first, second = (Setting(1, 1, 0.25, features=choice, is_brief=True).run("twin") for choice in (RANDOM, named))
    assert first.violations == []
    assert first.hash == second.hash


def test_scenario_does_not_depend_on_set_order() -> None:
    """Python randomizes string hashes per process. The tunnel actor once chose a peer's keys in set order."""
    options = (
        "272 --nodes 1,2 --minutes 0.25 --brief --features tunnels,stacks,autoscaling,csi,drills,fencing,inspection"
    )
    command = [sys.executable, "-m", "tests.sim", *options.split()]
    runs = [
        subprocess.run(command, env={**os.environ, "PYTHONHASHSEED": seed}, capture_output=True, text=True, check=True)
        for seed in ("1", "2")
    ]
    first, second = (run.stdout.partition("schedule hash ")[2] for run in runs)
    assert first and first == second
