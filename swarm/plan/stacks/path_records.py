"""Maintains the records of what each project path of a stack was resolved to. Pure.

**A path's first record is the one that the stack's services used last.** A deploy only proposes records. A proposed
record takes effect once a service's spec uses it. As a result, a refused or failed deploy records nothing that never
ran, a rollback returns to the earlier record, and a record grants nothing that a spec was not authorized to have.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from attrs import evolve

from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.features import Feature
from swarm.model.labels import SHIPPED_LABEL, STACK_LABEL
from swarm.model.path_records import list_current_records, map_used_places
from swarm.model.private_paths import digest_path, digest_record_marker, merge_digests, was_private
from swarm.model.specs import ServiceSpec
from swarm.model.stacks import PathHistory, PathKind, PathRecord, StackDeclaration, StackPaths
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.model.users import User
from swarm.model.volumes.inventory import DataMountKind
from swarm.model.volumes.project_paths import PATH_LABEL
from swarm.plan.nodes.host_paths import may_bind
from swarm.plan.stacks.conflicts import Conflict

RECORDS_PER_PATH_MAX = 4
"""The number of records that are kept for a path, so that a rollback finds the earlier ones."""
RECORDS_MAX = 256
RECORD_LENGTH_MAX = 1024
"""The maximum number of characters in a record. With `RECORDS_MAX`, a stack's records fit in one Raft entry. The meaning
of a path without a record is derived from the deployed specs.
"""
REMOVED_STACKS_MAX = 100
"""The number of removed stacks whose records are kept, apart from those whose name a volume still claims."""


def rank_records(
    stored: Sequence[PathRecord], proposed: Sequence[PathRecord], specs: Iterable[ServiceSpec]
) -> tuple[PathRecord, ...]:
    """Return the records that the specs use, and then the other stored ones. A proposed record precedes a stored one."""
    used, known = map_used_places(specs), {(it.key, it.place): it for it in stored}

    def update(record: PathRecord) -> PathRecord:
        old = known.get((record.key, record.place), record)
        return evolve(record, is_written=old.is_written or used[record.place], origin=record.origin or old.origin)

    return limit_records([*(update(it) for it in (*proposed, *stored) if it.place in used), *stored])


def limit_records(records: Iterable[PathRecord]) -> tuple[PathRecord, ...]:
    """Return the first record of each meaning, as far as the limits allow."""
    kept, counts = dict[object, PathRecord](), Counter[str]()
    for it in records:
        is_small = len(it.key + it.source + it.root + it.subpath + it.origin) <= RECORD_LENGTH_MAX
        if is_small and (it.key, it.place) not in kept and counts[it.key] < RECORDS_PER_PATH_MAX:
            kept[it.key, it.place] = it
            counts[it.key] += 1
    return tuple(kept.values())[:RECORDS_MAX]


def read_paths(view: StoreView, name: str) -> StackPaths:
    """Return a stack's paths, brought up to date with its services."""
    paths, specs = view.stacks.get_paths(name) or StackPaths(name), _list_specs(view, name)
    return evolve(paths, records=rank_records(paths.records, paths.proposed, specs))


def read_path_history(view: StoreView, name: str) -> PathHistory:
    """Return what a client must know in order to resolve a stack's paths."""
    return PathHistory(list_client_records(view, name), read_paths(view, name).private_paths)


def list_client_records(view: StoreView, name: str) -> tuple[PathRecord, ...]:
    """Return the current record of each path, followed by a record for each host directory that a removed service last wrote to.

    The key of a host directory's record is its mount point. A client uses these records to resolve the paths of a stack
    that was removed before path records existed.
    """
    mounts = [it for it in view.data_mounts.all() if it.stack == name and not view.get_service_by_name(it.service_name)]
    latest = {(it.service_name, it.target): it for it in sorted(mounts, key=lambda it: it.recency)}
    binds = [it for it in latest.values() if it.kind is DataMountKind.BIND and it.has_data and not it.is_read_only]
    binds.sort(key=lambda it: it.recency, reverse=True)
    left = limit_records(PathRecord(it.target, PathKind.BIND, it.source, is_written=True) for it in binds)
    return (*list_current_records(read_paths(view, name).records), *left)


def _list_specs(view: StoreView, name: str) -> list[ServiceSpec]:
    return [service.spec for service in view.stacks.list_services(name)]


def write_paths(view: StoreView, paths: StackPaths) -> Transaction:
    """Return the transaction that stores a stack's paths. It is empty if they are unchanged, or cannot be stored yet."""
    stored, is_empty = (
        view.stacks.get_paths(paths.name),
        not (paths.records or paths.proposed or paths.copies or paths.private_paths),
    )
    if stored is None:
        return () if is_empty or not view.versions.supports(Feature.PATH_RECORDS) else (Create(paths),)
    if is_empty:
        return (Delete(Kind.STACK_PATHS, stored.id, stored.version),)
    return () if paths == stored else (Update(paths),)


def propose_records(
    view: StoreView, declaration: StackDeclaration, user: User | None, *, starts_release: bool
) -> Transaction:
    """Return the transaction that takes note of a valid deploy's choices. `user` is its author, unless that is a node."""
    paths, specs = read_paths(view, declaration.name), _list_specs(view, declaration.name)
    if declaration.paths is None:
        # An older client may give a path another meaning, which the next deploy must then derive from the specs.
        used = map_used_places(specs)
        keys = {it.key for it in list_current_records(paths.records) if it.place in used and not it.origin}
        records = tuple([it for it in paths.records if it.key not in keys])
        return write_paths(view, evolve(paths, records=records, proposed=())) if starts_release else ()
    proposed = limit_records(declaration.paths)
    if user is not None and not may_bind(user):
        # Drop host paths that this user may not mount. Otherwise an admin's later deploy would mount the recorded host
        # path, and a rollback would replace a bind mount of `origin` with the volume.
        proposed = tuple([evolve(it, origin="") for it in proposed if it.kind is not PathKind.BIND])
    private_paths = merge_digests(paths.private_paths, declaration.private_paths)
    paths = evolve(paths, records=rank_records(paths.records, proposed, specs), private_paths=private_paths)
    return write_paths(view, evolve(paths, proposed=proposed) if starts_release else paths)


def record_older_secrets(view: StoreView, name: str) -> Transaction:
    """Return the transaction that marks as private each project path that an older version shipped in a secret.

    Older versions did not record which files were private, so the whole path is marked. Commit the transaction before
    the stack is removed, because the secrets are the only evidence that the path had private files.
    """
    paths = read_paths(view, name)
    shipped = [it for it in view.files.all() if SHIPPED_LABEL in it.labels and it.labels.get(STACK_LABEL) == name]
    keys = {it.labels[PATH_LABEL] for it in shipped if it.kind is FileKind.SECRET and PATH_LABEL in it.labels}
    added = [digest_path(key) for key in keys if digest_record_marker(key) not in paths.private_paths]
    return write_paths(view, evolve(paths, private_paths=merge_digests(paths.private_paths, added))) if added else ()


def find_disclosures(view: StoreView, declaration: StackDeclaration) -> Iterator[Conflict]:
    """Yield a conflict for each config that would expose a project path that is recorded as entirely private.

    Only declarations from older clients are checked, because those clients do not read the record.
    """
    paths = view.stacks.get_paths(declaration.name)
    if declaration.paths is not None or paths is None:
        return
    digests = frozenset(paths.private_paths)
    for file in declaration.files:
        key = file.labels.get(PATH_LABEL, "") if SHIPPED_LABEL in file.labels else ""
        if key and file.kind is FileKind.CONFIG and was_private(digests, key):
            text = (
                f"{key} was private, but every user could now read it: run `chmod o-rwx` on it, or upgrade this command"
            )
            yield Conflict(file.kind.value, file.name, text)


def maintain_paths(view: StoreView, name: str) -> Transaction:
    """Return the transaction that updates a stack's records, and drops the proposed records and copies of ended releases."""
    if view.stacks.get_paths(name) is None:
        return ()
    paths, release = read_paths(view, name), view.stacks.get_running_release(name)
    if release is None or release.is_restoring:
        paths = evolve(paths, proposed=(), copies=())
    else:
        paths = evolve(paths, copies=tuple([copy for copy in paths.copies if copy.release == release.number]))
    return write_paths(view, paths) or (() if view.stacks.get(name) else _forget_removed_stacks(view))


def _forget_removed_stacks(view: StoreView) -> Transaction:
    """Delete the path records of removed stacks beyond `REMOVED_STACKS_MAX`, oldest first.

    Ordinary stacks go first, then those that have shipped private files, then those that have written to a host directory.
    """

    def rank(paths: StackPaths) -> tuple[bool, bool, int]:
        has_written = any(it.kind is PathKind.BIND and it.is_written for it in paths.records)
        return has_written, bool(paths.private_paths), paths.version

    removed = [it for it in view.stacks.list_paths() if view.stacks.get(it.name) is None]
    removed.sort(key=rank)
    return tuple([Delete(Kind.STACK_PATHS, it.id, it.version) for it in removed[:-REMOVED_STACKS_MAX]])
