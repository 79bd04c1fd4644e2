"""Names the data that Docker's prune commands would delete now. Pure. See `model/volumes/prune_guard.py`."""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.ids import NodeId
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.formatting import format_list
from swarm.plan.volumes.node_rules import parse_quarantine_name
from swarm.plan.volumes.pruning import find_obsolete_directories

NAMED_VOLUMES_MAX = 20
"""The maximum number of volumes that one finding names, so that it fits on a screen."""


def check_prunable_volumes(view: StoreView, node_id: NodeId, prunable: Collection[str]) -> list[Finding]:
    """Return a suggestion if any of the engine's `prunable` volumes holds data that the cluster keeps."""
    names = sorted(filter(None, (_name_kept_data(view, node_id, name) for name in prunable)))
    if not names:
        return []
    node = format_node_name(view, node_id)
    text = (
        f"`docker volume prune` or `docker system prune --volumes` on this node could delete "
        f"{format_list(names, NAMED_VOLUMES_MAX)}, "
        "which no running container uses. Free disk space with `swarm volume prune` instead"
    )
    return [Finding(Check.VOLUME, text, "swarm volume ls", node, is_suggestion=True)]


def _name_kept_data(view: StoreView, node_id: NodeId, name: str) -> str:
    """Describe an engine's volume. Return an empty string if it is empty, obsolete or not the cluster's."""
    volume = view.volumes.get_by_name(parse_quarantine_name(name) or name)
    if volume is not None and not volume.is_unlisted:
        obsolete = find_obsolete_directories(volume)
        here = [it for it in volume.directories if it.node_id == node_id and (it.set_aside_as or it.volume) == name]
        return name if any(not it.is_empty and it not in obsolete for it in here) else ""
    for mount in view.data_mounts.list_for_source(name):
        if mount.node_id == node_id and mount.is_anonymous and mount.is_essential:
            return f"{mount.short_source} ({mount.target} of {mount.service_name})"
    return ""
