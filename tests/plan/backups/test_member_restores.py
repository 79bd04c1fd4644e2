"""Tests that the members of a service get their data replaced together, or not at all."""

from __future__ import annotations

import pytest

from swarm.model.errors import SwarmError
from swarm.model.volumes.archives import ArchiveAction, VolumeArchiveSpec
from swarm.plan.requests.volume_archives import choose_archive_node
from tests.plan.backups.member_world import MemberWorld, make_members
from tests.plan.backups.world import BackupWorld

IMPORT = VolumeArchiveSpec(ArchiveAction.IMPORT, is_confirmed=True)


def test_restore_of_one_member_is_refused():
    world = MemberWorld()
    world.back_up()
    with pytest.raises(SwarmError, match="whose peers would undo a restore"):
        world.request()


def test_import_is_refused_once_other_members_have_data():
    with pytest.raises(SwarmError, match="would take its data from data-1, data-3 again"):
        choose_archive_node(MemberWorld().store, "data-2", IMPORT)
    world = BackupWorld()
    world.create(make_members())
    assert choose_archive_node(world.store, "data-1", IMPORT) == ("w1", None)
