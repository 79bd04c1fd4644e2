"""Changes the password of a backup target. Pure.

The new password is stored first, together with the former ones, and restic is always given all of them. So the cluster
can open every repository at every moment, and any leader can continue the change. A CHANGE_PASSWORD operation then
replaces the key of each repository. Like every operation, it waits for a backup or restore that is running there.

The `cluster` repository goes first. While the old password still opens it, no other repository has lost that password.
Once it no longer does, `swarm recover` needs the new password, and finds the old one in the backed-up state.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.targets import CLUSTER_REPOSITORY, IMAGES_REPOSITORY, BackupTarget, build_repository_id
from swarm.model.changes import Create, Transaction, Update
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.operations import finish_operation

FORMER_PASSWORDS_MAX = 16
"""The number of former passwords that a target keeps. Each costs about a second when a repository does not open."""


def set_password(target: BackupTarget, password: str) -> BackupTarget:
    """Return the target with a password that all of its repositories must get."""
    if password == target.password:
        return target
    former = (target.password, *[it for it in target.former_passwords if it != password])[:FORMER_PASSWORDS_MAX]
    return evolve(target, password=password, former_passwords=former, password_revision=target.password_revision + 1)


def distrust_keys(target: BackupTarget) -> BackupTarget:
    """Return the target with the keys of all repositories marked as outdated, as those of an earlier copy may be."""
    return evolve(target, password_revision=target.password_revision + 1) if target.former_passwords else target


def add_standard_repositories(view: StoreView, target: BackupTarget, now: Instant) -> Transaction:
    """Return the changes that add `cluster` and `images` to the catalog, so that a change of password covers them."""
    expected = [
        BackupRepository(target.name, path, created_at=now, needs_sync=True)
        for path in (CLUSTER_REPOSITORY, IMAGES_REPOSITORY)
    ]
    return tuple([Create(it) for it in expected if view.backups.get_repository(it.id) is None])


def may_have_former_key(target: BackupTarget, repository: BackupRepository) -> bool:
    """Return whether a former password may still open the repository."""
    return repository.password_revision != target.password_revision


def is_password_change_due(view: StoreView, target: BackupTarget, repository: BackupRepository) -> bool:
    """Return whether the repository's keys must be replaced now."""
    if target.is_read_only or not may_have_former_key(target, repository):
        return False
    first = view.backups.get_repository(build_repository_id(target.name, CLUSTER_REPOSITORY))
    return repository.path == CLUSTER_REPOSITORY or (first is not None and not may_have_former_key(target, first))


def finish_password_change(view: StoreView, operation: BackupOperation, revision: int, now: Instant) -> Transaction:
    """Return the changes that end the operation, and record the revision that the repository's keys now match."""
    repository, others = view.backups.get_repository(operation.repository), []
    for change in finish_operation(view, operation, now):
        if isinstance(change, Update) and isinstance(change.object, BackupRepository):
            repository = change.object
        else:
            others.append(change)
    return (*others, *([] if repository is None else [Update(evolve(repository, password_revision=revision))]))
