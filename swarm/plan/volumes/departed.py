"""Decides where a slot runs after the node with its database has left the cluster. Pure.

A restore, `swarm leave` and `swarm node rm` without `--force` keep the record, and set its `departed_host`. The host
rejoins as a new node, without its ledger:

- It reports its anonymous volumes again, from the notes beside them. That report replaces the kept record.
- Other directories have no such notes, so the slot goes to the node with the same hostname. That node may be a new
  machine, so it starts the task only if it has the database (`find_expected_database`). The slot's next use replaces
  the record.
"""

from __future__ import annotations

from swarm.model.ids import NodeId
from swarm.model.placement.constraints import ConstraintError, compile_constraints
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataCheck, DataChoice, DataMount, DataMountKind


def locate_departed_data(view: StoreView, record: DataMount, spec: ServiceSpec) -> NodeId | None:
    """Return the host's new node ID if it has rejoined, otherwise its old one. Return None if constraints exclude it."""
    if record.is_anonymous:
        return record.node_id
    try:
        constraints = compile_constraints(spec.task.placement.constraints).constraints
    except ConstraintError:
        return record.node_id
    names = {"node.hostname": record.departed_host.casefold(), "node.id": record.node_id.casefold()}
    is_excluded = any(
        (names[it.key.lower()] == it.value.casefold()) == it.negated for it in constraints if it.key.lower() in names
    )
    if is_excluded:
        return None
    if view.count_nodes_with_hostname(record.departed_host) == 1:
        namesake = next(node for node in view.nodes() if node.description.hostname == record.departed_host)
        if namesake.created_at >= record.last_used_at:  # otherwise, two hosts had the same name
            return namesake.id
    return record.node_id


def find_expected_database(
    check: DataCheck | None, mount: DataMount, hostname: str, *, is_update: bool
) -> DataMount | None:
    """Return the record of a database that a departed host with this hostname had at the mount's host path, or None.

    `DataChoice.ANY` gives the database up only during the update that made the choice. The revision keeps the choice
    afterward, so it is ignored for later tasks.
    """
    if check is None or mount.is_read_only or (is_update and check.choice is DataChoice.ANY):
        return None
    paths = (it for it in check.records if it.source == mount.source and (it.kind is DataMountKind.BIND or it.device))
    return next((it for it in paths if it.departed_host and it.departed_host == hostname and it.has_any_database), None)


def lacks_database(record: DataMount, content: DirectoryContent, *, has_sqlite_file: bool) -> bool:
    """Return whether a scan of a host path shows that the record's database is not there."""
    if content is DirectoryContent.UNKNOWN:
        return False  # the daemon may not see what its engine sees
    if record.is_database:
        return content is not record.content
    # A scan cannot find a database that lies too deep.
    return not has_sqlite_file if record.has_sqlite_file else content is DirectoryContent.EMPTY


def describe_missing_database(record: DataMount, service_name: str) -> str:
    return (
        f"the former node {record.departed_host} had {record.description} in {record.device or record.source}, but this "
        f"host of the same name does not; mount its disk or restore the directory, or, to start without that data, run "
        f"`swarm svc update {service_name} --force --yes`"
    )


def is_reported_by_other_node(view: StoreView, record: DataMount) -> bool:
    """Return whether two nodes have reported this anonymous volume, which shows that its host has rejoined."""
    return record.is_anonymous and any(
        other.node_id != record.node_id for other in view.data_mounts.list_for_source(record.source)
    )


def list_replaced_records(view: StoreView, reported: DataMount) -> list[DataMount]:
    """Return the records of departed hosts that a reported record replaces."""
    # A global service has a record on every node, and never waits for one.
    records = view.data_mounts.list_for_slot(reported.service_name, reported.slot) if reported.slot else []
    if reported.has_any_database and not reported.is_read_only:  # the service may have been renamed
        same_source = view.data_mounts.list_for_source(reported.source)
        records += [record for record in same_source if view.get_service_by_name(record.service_name) is None]
    return [record for record in records if record.departed_host and _replaces_record(reported, record)]


def _replaces_record(new: DataMount, old: DataMount) -> bool:
    """Return whether a slot's record from another node shows the same volume, or the directory that the slot uses now."""
    if old.is_anonymous:
        return new.is_anonymous and new.target == old.target and (new.is_in_use or new.source == old.source)
    return new.is_in_use and new.source == old.source
