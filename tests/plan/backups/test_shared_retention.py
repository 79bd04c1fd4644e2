"""Tests that a group's backups survive when one of its volumes loses the policy that kept them."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.backups.policy import KEEP_ALL, BackupPolicy, Retention
from swarm.model.backups.targets import BackupTarget, TargetConnection
from swarm.model.changes import Create
from swarm.model.errors import SwarmError
from swarm.model.objects import Volume
from swarm.plan.access.backups import authorize_policy_change
from swarm.plan.backups.retention import list_expired_backups
from swarm.plan.requests.backup_policies import set_backup_policy
from swarm.plan.requests.volumes import remove_volumes
from swarm.wire.messages.backups import SetBackupPolicy
from tests.plan.backups.planner_world import make_planner_world
from tests.plan.requests.deployers import ANNA


@pytest.mark.parametrize("target", ["", "nas", None], ids=["no-backup", "other-target", "removed"])
@pytest.mark.parametrize(
    ("keep", "keeps_before", "expired"),
    [(KEEP_ALL, 0.0, []), (Retention(last=1), 1.5, ["00000002"]), (Retention(last=1), 0.0, ["00000002", "00000001"])],
    ids=["longer-rule", "later-cutoff", "same-rule"],
)
def test_backups_that_a_leaving_policy_kept_do_not_expire_under_the_rest_of_the_group(
    target, keep, keeps_before, expired
):
    world = make_planner_world()
    world.commit(Create(BackupTarget("nas", TargetConnection("/nas"), "password")))
    world.commit(Create(Volume("db", backup=BackupPolicy("offsite", "", keep, keeps_before=keeps_before))))
    world.set_policy("wal", "", Retention(last=1))
    for number in (1, 2, 3):
        repository = world.add_backup(f"0000000{number}", float(number), "db", "wal").repository
    if target is None:
        world.commit(*remove_volumes(world.store, ["db"], now=world.now)[1])
    else:
        world.commit(*set_backup_policy(world.store, SetBackupPolicy("db", target=target), world.now))
    rest = world.volume("wal").backup
    backups = list_expired_backups(world.store, repository, [rest.keep], world.now, rest.keeps_before)
    assert [backup.snapshot for backup in backups] == expired


def test_deployer_may_extend_but_not_clear_the_cutoff_of_another_stack():
    world, policy = make_planner_world(), BackupPolicy("offsite", keeps_before=2.0)
    world.commit(Create(Volume("blog_data", backup=policy)))
    authorize_policy_change(world.store, ANNA, Volume("blog_data", backup=evolve(policy, keeps_before=3.0)))
    for changed in (evolve(policy, keeps_before=1.0), evolve(policy, keeps_before=3.0, keep=Retention(last=1))):
        with pytest.raises(SwarmError, match="may not"):
            authorize_policy_change(world.store, ANNA, Volume("blog_data", backup=changed))
