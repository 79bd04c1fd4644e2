"""Tests for the stack commands of users who may not start a release."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve, frozen

from swarm.commands.common.context import exit_on_error, fail
from swarm.commands.common.progress import WaitOptions
from swarm.commands.services import services
from swarm.commands.stacks import stack
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.commands.stacks.images import ResolveImagePolicy
from swarm.model.backups.policy import BackupPolicy
from swarm.model.error_causes import ErrorCause
from swarm.model.objects import Volume
from swarm.model.reports.views import BackupStatus
from swarm.model.users import UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.backups import ListBackupTargets
from swarm.wire.messages.control import CreateService, RemoveService
from swarm.wire.messages.stacks import DeployStack, RemoveStack
from swarm.wire.messages.users import UserView, WhoAmI
from swarm.wire.messages.volumes import ListVolumes, VolumeView
from tests.commands.stacks.test_stack import WEB, Cluster


@frozen
class RefusingCluster(Cluster):
    """A fake cluster that refuses the user's requests about releases."""

    user: UserView = UserView("anna", UserRole.VIEWER)

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, DeployStack | RemoveStack):
            raise SwarmError(ErrorCode.DENIED, "anna may not change stack 'shop'")
        return self.user if isinstance(request, WhoAmI) else super().ask(request)

    ask_or_raise = ask


def deploy(cluster: Cluster, directory: Path, *, plan: bool, is_confirmed: bool = False) -> None:
    file = directory / "compose.yaml"
    file.write_text(WEB)
    options = DeployOptions(plan=plan, resolve=ResolveImagePolicy.NEVER, is_confirmed=is_confirmed)
    deploy_stack(cluster, "shop", [str(file)], options, WaitOptions(detach=True))


def test_viewer_can_plan_a_deploy(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    cluster = RefusingCluster("")
    deploy(cluster, tmp_path, plan=True)
    printed = capsys.readouterr()
    assert "shop_web" in printed.out and "anna is a viewer, so the leader has not validated" in printed.err
    assert cluster.changes == []


def test_grant_for_a_part_of_a_stack_still_deploys_and_removes_it(tmp_path: Path) -> None:
    cluster = RefusingCluster("", user=UserView("anna", UserRole.DEPLOYER, ("shop_web", "shop_default")))
    deploy(cluster, tmp_path, plan=False)
    assert list(cluster.services) == ["id-shop_web"]
    stack.remove(cluster, ["shop"], WaitOptions(detach=True))
    assert not cluster.services


@pytest.mark.parametrize(
    ("role", "grants", "plan"),
    [(UserRole.VIEWER, (), False), (UserRole.DEPLOYER, ("blog",), True), (UserRole.DEPLOYER, ("shop",), False)],
)
def test_other_refusals_are_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], role: UserRole, grants: tuple[str, ...], plan: bool
) -> None:
    cluster = RefusingCluster("", user=UserView("anna", role, grants))
    with pytest.raises(SystemExit):
        deploy(cluster, tmp_path, plan=plan)
    assert "may not change stack" in capsys.readouterr().err and cluster.changes == []


@frozen
class BackupCluster(RefusingCluster):
    """A fake cluster that has no backup target. Its leader may be too old to understand `x-backup`."""

    is_outdated: bool = False

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, DeployStack) and self.is_outdated:
            raise SwarmError(ErrorCode.INVALID, "unknown message 'stacks.deploy@11'")
        if isinstance(request, ListBackupTargets):
            fail(SwarmError(ErrorCode.NOT_FOUND, f"there is no backup target {request.names[0]}"))
        return () if isinstance(request, ListVolumes) else super().ask(request)

    ask_or_raise = ask


@pytest.mark.parametrize(
    ("is_outdated", "words"),
    [(True, "x-backup is not supported: a node runs an older"), (False, "no backup target nas")],
)
def test_stepwise_deploy_changes_nothing_unless_backups_can_be_set(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], is_outdated: bool, words: str
) -> None:
    user = UserView("anna", UserRole.DEPLOYER, ("shop_web", "shop_default", "shop_data"))
    cluster, file = BackupCluster("", user=user, is_outdated=is_outdated), tmp_path / "compose.yaml"
    file.write_text("{services: {web: {image: x, volumes: ['data:/d']}}, volumes: {data: {x-backup: {to: nas}}}}")
    with pytest.raises(SystemExit):
        deploy_stack(cluster, "shop", [str(file)], DeployOptions(resolve=ResolveImagePolicy.NEVER), WaitOptions())
    assert words in capsys.readouterr().err and cluster.changes == []


def test_export_and_removal_of_a_stack_mention_its_backups(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    cluster, file = Cluster(""), tmp_path / "compose.yaml"
    file.write_text("{services: {web: {image: x, volumes: ['data:/d']}}, volumes: {data: {}}}")
    deploy_stack(
        cluster, "shop", [str(file)], DeployOptions(resolve=ResolveImagePolicy.NEVER), WaitOptions(detach=True)
    )
    cluster.volumes.append(VolumeView(Volume("shop_data", backup=BackupPolicy("nas")), services=("shop_web",)))
    stack.export(cluster, "shop")
    assert "x-backup: to: nas schedule: H 3 * * * keep: 5,7d,4w,6m" in " ".join(capsys.readouterr().out.split())
    stack.remove(cluster, ["shop"], WaitOptions(detach=True))
    assert "the backups of shop_data continue" in capsys.readouterr().err


@frozen
class SplittingCluster(Cluster):
    """A fake cluster in which the removal of a service ends the backups of the volumes without a policy."""

    def _change(self, request: Any) -> Any:
        if isinstance(request, RemoveService):
            self.volumes[:] = [it if it.volume.backup else evolve(it, backups=()) for it in self.volumes]
        return super()._change(request)


@pytest.mark.parametrize(("remove", "name"), [(stack.remove, "shop"), (services.remove, "id-shop_web")])
def test_removal_names_the_volumes_whose_backups_end(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], remove: Any, name: str
) -> None:
    cluster, file, wait = SplittingCluster(""), tmp_path / "compose.yaml", WaitOptions(detach=True)
    file.write_text("{services: {web: {image: x, volumes: ['a:/a', 'b:/b']}}, volumes: {a: {}, b: {}}}")
    deploy_stack(cluster, "shop", [str(file)], DeployOptions(resolve=ResolveImagePolicy.NEVER), wait)
    backups = (BackupStatus("nas", ("shop_a", "shop_b"), ()),)
    for volume in (Volume("shop_a", backup=BackupPolicy("nas")), Volume("shop_b")):
        cluster.volumes.append(VolumeView(volume, services=("shop_web",), backups=backups))
    remove(cluster, [name], wait)
    errors = capsys.readouterr().err
    assert "volume shop_b will no longer be backed up" in errors and "volume shop_a will" not in errors


@frozen
class VolumelessCluster(Cluster):
    """A fake cluster whose leader is too old to list volumes once it has a service."""

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        with exit_on_error():
            return self.ask_or_raise(request, timeout_s)

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        if isinstance(request, ListVolumes) and self.services:
            raise SwarmError(ErrorCode.INVALID, "unknown message 'control.list_volumes'")
        return super().ask(request)


def test_stack_is_removed_even_if_volumes_cannot_be_listed(tmp_path: Path) -> None:
    cluster, file, wait = VolumelessCluster(""), tmp_path / "compose.yaml", WaitOptions(detach=True)
    file.write_text("{services: {web: {image: x, volumes: ['data:/d']}}, volumes: {data: {}}}")
    deploy_stack(cluster, "shop", [str(file)], DeployOptions(resolve=ResolveImagePolicy.NEVER), wait)
    stack.remove(cluster, ["shop"], wait)
    assert not cluster.services


@frozen
class GuardingCluster(RefusingCluster):
    """A fake cluster whose leader refuses every new service that lacks the user's choice about data."""

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, CreateService) and not request.allows_any_data:
            raise SwarmError(
                ErrorCode.PRECONDITION, "no database", {"hint": "--yes", **ErrorCause.DATABASE_LOSS.details}
            )
        return super().ask(request)

    ask_or_raise = ask


def test_loss_of_a_database_is_refused_before_the_first_step(tmp_path: Path) -> None:
    cluster = GuardingCluster("", user=UserView("anna", UserRole.DEPLOYER, ("shop_web", "shop_default")))
    with pytest.raises(SystemExit):
        deploy(cluster, tmp_path, plan=False)
    assert cluster.changes == []
    deploy(cluster, tmp_path, plan=False, is_confirmed=True)
    assert list(cluster.services) == ["id-shop_web"]
