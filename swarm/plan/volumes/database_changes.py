"""Foresees that a new spec would leave a slot's database, so that the change is refused before anything stops. Pure.

`model/volumes/served.py` states the rule, and `plan/nodes/served_databases.py` enforces it on a running task. This module
gives the same verdict early, but only where it is certain. The first case that applies decides:

    the new spec                                                        fate
    names another volume or host path for the database                  replaced, which the user may do
    rolls back to a database that the slot has served earlier           replaced
    has another major version of PostgreSQL for a running server        incompatible
    turns on Redis's append-only file, beside a snapshot                unread
    points a stopped server at a directory that may have the files      unknown
    no longer mounts the database, and no other service takes it over   lost
    has the program look elsewhere, or covers the database              lost
    does anything else, such as changing an application's settings      unknown, so the node decides
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import Enum, auto
from pathlib import PurePosixPath
from posixpath import normpath, relpath

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import RevisionNumber, ServiceId, Slot
from swarm.model.image import to_familiar_name
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.specs.services import get_image, is_job
from swarm.model.states import MountType
from swarm.model.store.view import StoreView
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import SNAPSHOT_ONLY, DataChoice, DataMount, ServedDatabase
from swarm.model.volumes.mounts import expand_slot_source
from swarm.model.volumes.postgresql_images import parse_tag_version
from swarm.model.volumes.served import SlotDatabase, list_current_databases, list_served_databases
from swarm.model.volumes.server_directories import DatabaseServer, describe_server, uses_append_only_file
from swarm.plan.nodes.served_databases import ContainerMount, TaskData, identify_database, is_newly_named


class Fate(Enum):
    """What a change does to a database."""

    UNKNOWN = auto()
    """The slot keeps the database, as far as the leader can tell."""
    REPLACED = auto()
    INCOMPATIBLE = auto()
    UNREAD = auto()
    """Redis would read only its append-only file, start empty, and later overwrite its snapshot."""
    LOST = auto()


@frozen
class DatabaseChange:
    """A database that a slot is held to, and the spec that the slot is to run next."""

    served: SlotDatabase
    old_spec: ServiceSpec | None
    """The spec of the slot's running task, or else the service's. None if the service has been removed."""
    spec: ServiceSpec
    task: TaskData
    """The data of the slot's next task."""
    is_running: bool
    """Whether a task is serving the database, so that nobody can have moved or upgraded its files."""

    @property
    def server(self) -> DatabaseServer | None:
        return self._describe(self.spec)

    @property
    def old_server(self) -> DatabaseServer | None:
        return None if self.old_spec is None else self._describe(self.old_spec)

    def _describe(self, spec: ServiceSpec) -> DatabaseServer | None:
        content = self.served.database.content
        server = describe_server(spec, self.served.record.slot, content)
        return server if server is not None and server.content is content else None


def list_database_changes(
    view: StoreView, name: str, spec: ServiceSpec, choice: DataChoice = DataChoice.KEEP, slot: Slot | None = None
) -> Iterator[DatabaseChange]:
    """Yield the databases of the current or removed service `name`, of which `spec` is the next version."""
    service, table = view.get_service_by_name(name), view.data_mounts
    stored_spec, slots = None if service is None else service.spec, dict[Slot, list[DataMount]]()
    if is_job(spec) or any(type(it.task.runtime) is not ContainerSpec for it in (spec, stored_spec or spec)):
        return
    for record in table.list_for_service(name) if slot is None else table.list_for_slot(name, slot):
        slots.setdefault(record.slot, []).append(record)
    tasks = [task for task in view.tasks_of_service(service.id) if task.is_up] if service and slots else []
    # During an update, and after a failed one, the server still runs an earlier revision.
    running = {(it.slot, it.node_id): view.spec_of(it) for it in sorted(tasks, key=lambda it: -it.created_at)}

    def get_old_spec(record: DataMount) -> ServiceSpec | None:
        return running.get((record.slot, record.node_id)) or stored_spec

    for number, records in sorted(slots.items()):
        # The rollback of a rename returns to the records of the earlier name.
        known = (*records, *(() if spec.name == name else table.list_for_slot(spec.name, number)))
        current = list_current_databases(records, ServiceId("") if service is None else service.id)
        assumed = (_assume_database(view, record, get_old_spec(record) or spec) for record in records)
        for served in current if any(it.databases for it in records) else filter(None, assumed):
            old_spec = get_old_spec(served.record)
            # Skip a database that the old spec already lacks. Either the user has confirmed that, or the tasks fail and
            # their node reports the reason.
            if old_spec is None or _is_in_place(_describe_task(view, old_spec, served.record), served):
                task = evolve(_describe_task(view, spec, served.record), records=known, choice=choice)
                yield DatabaseChange(served, old_spec, spec, task, bool(tasks) and served.record.is_in_use)


def _is_in_place(task: TaskData, served: SlotDatabase) -> bool:
    return task.identify(served.container_path) == identify_database(served)


def _assume_database(view: StoreView, record: DataMount, spec: ServiceSpec) -> SlotDatabase | None:
    """Return the database that a well-known server presumably uses, for a slot whose node has not observed it."""
    server = describe_server(spec, record.slot) if record.is_database else None
    if server is None or server.content is not record.content or record.is_disposable or record.is_read_only:
        return None
    task = _describe_task(view, spec, record)
    provider = next(iter(task.list_mounts_above(server.directory)), None) if server.directory else None
    if provider is not None and provider.target != record.target:
        return None
    path = "" if provider is None else relpath(server.directory, record.target).removeprefix(".")
    others = tuple([mount.checksum for mount in task.mounts if mount.target != record.target])
    return SlotDatabase(record, ServedDatabase(record.content, path, other_mounts=others))


def _describe_task(view: StoreView, spec: ServiceSpec, record: DataMount) -> TaskData:
    """Return the mounts that a task of `spec` would have in the record's slot, and on its node."""
    service = view.get_service_by_name(spec.name)
    id = ServiceId("") if service is None else service.id
    own = sorted(
        view.data_mounts.list_for_slot_on_node(spec.name, record.slot, record.node_id), key=lambda it: it.recency
    )
    # The leader cannot see which volumes an image declares, so it assumes that the slot gets each one back.
    anonymous = {it.target: it.source for it in own if it.is_anonymous}
    mounts = {target: ContainerMount(target, source) for target, source in anonymous.items()}
    for mount in get_container(spec).mounts:
        target = normpath(mount.target)
        if mount.type is MountType.TMPFS:
            mounts[target] = ContainerMount(target, "")
        elif mount.source:
            source = expand_slot_source(mount.source, spec, id, record.slot) or mount.source
            mounts[target] = ContainerMount(target, normpath(source), mount.subpath, is_named=not mount.read_only)
        else:
            mounts.setdefault(target, ContainerMount(target, f"new volume at {target}"))
    return TaskData(id, RevisionNumber(0), "", tuple(mounts.values()), ())


def foresee_fate(view: StoreView, change: DatabaseChange, specs: Sequence[ServiceSpec] = ()) -> Fate:
    """Return what the change does to the database. `specs` are all the specs that change with it."""
    served, task, directory = change.served, change.task, predict_directory(change)
    if names_other_storage(change) or _returns_to_earlier_database(change, directory):
        return Fate.REPLACED
    if task.locate(served) and is_incompatible(change, _read_new_tag_version(change)):
        return Fate.INCOMPATIBLE
    if task.locate(served) and _ignores_snapshot(change) and not _is_dispensable(view, served):
        return Fate.UNREAD
    if directory and not change.is_running and _may_have_moved_to(change, directory):
        return Fate.UNKNOWN
    if not task.locate(served):
        may_be_intended = not directory and any(is_newly_named(mount, served) for mount in task.mounts)
        is_lost = not may_be_intended and not _has_other_server(view, change, specs)
    else:
        is_lost = bool(directory) and task.identify(directory) != identify_database(served)
    return Fate.LOST if is_lost and not _is_dispensable(view, served) else Fate.UNKNOWN


def names_other_storage(change: DatabaseChange) -> bool:
    """Return True if the spec adds a volume or host path where the database is, or where the server expects it."""
    server = change.server
    paths = filter(None, [change.served.container_path, "" if server is None else server.directory])
    return any(is_newly_named(mount, change.served) for path in paths for mount in change.task.list_mounts_above(path))


def predict_directory(change: DatabaseChange) -> str:
    """Return the path at which the new task will look for its database, or an empty string if that is uncertain."""
    served, old_spec, old, new = change.served, change.old_spec, change.old_server, change.server
    path, is_observed = served.container_path, bool(served.record.databases)
    if old_spec is not None and _get_program_inputs(old_spec) == _get_program_inputs(change.spec):
        return path
    if new is None or "{{" in new.directory:
        return ""
    is_well_known = describe_server(change.spec) is not None
    if old is None or old_spec is None or new.directory == path:
        return path if new.directory == path and is_well_known else ""
    if old.directory != path and (old.setting or not is_observed):
        return ""  # a configuration file or a script overrides the spec, or the present directory is unknown
    if not is_well_known and get_image_name(old_spec) != get_image_name(change.spec):
        return ""  # the new image may move the files itself
    if new.setting:
        # An unknown program may have an option of the same name for another purpose.
        return new.directory if is_well_known or old.setting or not new.setting.startswith("-") else ""
    # The setting has been removed. The default of another image, or a new configuration file, may have taken its place.
    is_default = bool(old.setting) and is_well_known and old_spec.task.files == change.spec.task.files
    return new.directory if is_default and PurePosixPath(new.directory).is_relative_to(served.record.target) else ""


def get_container(spec: ServiceSpec) -> ContainerSpec:
    runtime = spec.task.runtime
    assert type(runtime) is ContainerSpec, "only a container has a database"
    return runtime


def _get_program_inputs(spec: ServiceSpec) -> object:
    runtime = get_container(spec)
    return runtime.image, runtime.command, runtime.args, sorted(runtime.env), runtime.dir, spec.task.files


def get_image_name(spec: ServiceSpec) -> str:
    """Return the name of the spec's image without its tag, or an empty string."""
    image = get_image(spec)
    return image and to_familiar_name(image.partition("@")[0]).rpartition(":")[0]


def _returns_to_earlier_database(change: DatabaseChange, directory: str) -> bool:
    task, served = change.task, change.served
    if task.choice is not DataChoice.RETURN:
        return False
    if not served.record.databases:  # an older node does not say what the slot has served
        return any(it.is_database and it.id != served.record.id for it in task.records) or bool(task.locate(served))
    same_kind = (it for it in list_served_databases(task.records) if it.kind == served.kind)
    earlier = [it for it in same_kind if identify_database(it) != identify_database(served)]
    paths = set(map(task.locate, earlier)) - {""}
    return directory in paths if directory else bool(paths)


def _ignores_snapshot(change: DatabaseChange) -> bool:
    had_setting = change.old_spec is not None and uses_append_only_file(change.old_spec)
    return change.served.database.version == SNAPSHOT_ONLY and uses_append_only_file(change.spec) and not had_setting


def _may_have_moved_to(change: DatabaseChange, directory: str) -> bool:
    mount = next(iter(change.task.list_mounts_above(directory)), None)
    return mount is not None and (mount.is_named or mount.source == change.served.record.source)


def _has_other_server(view: StoreView, change: DatabaseChange, specs: Sequence[ServiceSpec]) -> bool:
    """Return True if another service serves the database or is about to, and this one may no longer be its server."""
    served, record = change.served, change.served.record
    is_server = change.server is not None and describe_server(change.spec) is not None
    if is_server and change.spec.name == record.service_name:
        return False
    records = view.data_mounts.list_for_source(record.source)
    servers = {it.service_name for it in records if it.databases}
    bystanders = {it.service_name for it in records} - servers
    others = {it.spec.name: it.spec for it in filter(None, map(view.get_service_by_name, servers))}
    others |= {spec.name: spec for spec in specs if spec.name not in bystanders and not is_job(spec)}
    takers = (spec for name, spec in others.items() if name not in (change.spec.name, record.service_name))
    return any(_describe_task(view, spec, record).locate(served) for spec in takers)


def _is_dispensable(view: StoreView, served: SlotDatabase) -> bool:
    """Return True for a cache, and for a volume that the user has removed."""
    volume = view.volumes.get_by_name(served.record.source)
    return served.may_be_cache or (volume is not None and bool(volume.removed_id))


# --- major versions of PostgreSQL ----------------------------------------------------------------------------------
def is_incompatible(change: DatabaseChange, image_version: str) -> bool:
    """Return True if the spec would start this major version of PostgreSQL on a running server's files of another one."""
    runtime, version = get_container(change.spec), change.served.database.version
    # A start script may upgrade the files.
    runs_server = not runtime.command and all(it == "postgres" or it.startswith("-") for it in runtime.args[:1])
    is_known = change.served.database.content is DirectoryContent.POSTGRESQL and bool(version)
    return change.is_running and runs_server and is_known and image_version not in ("", version)


def _read_new_tag_version(change: DatabaseChange) -> str:
    """Return the major version in the new image's tag, or an empty string.

    The tag is trusted only if the old image's tag matches the database's version.
    """
    old_spec = change.old_spec
    is_trusted = old_spec is not None and parse_tag_version(get_image(old_spec)) == change.served.database.version
    return read_tag_version(change.spec) if is_trusted else ""


def read_tag_version(spec: ServiceSpec) -> str:
    """Return the major version in the tag of a well-known PostgreSQL image. Another image's tag may be a build number."""
    image = get_image(spec)
    server = describe_server(evolve(spec, task=evolve(spec.task, runtime=ContainerSpec(image))))
    return parse_tag_version(image) if server is not None and server.content is DirectoryContent.POSTGRESQL else ""
