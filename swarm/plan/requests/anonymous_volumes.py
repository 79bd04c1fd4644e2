"""Finds and describes the anonymous volumes that nodes have reported, and decides who may export or delete one. Pure."""

from __future__ import annotations

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NodeId
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.model.users import User, owns_name, owns_stack
from swarm.model.volumes.inventory import AnonymousVolumeView, DataMount, may_name_anonymous_volume
from swarm.plan.volumes.migration import is_node_lost


def list_anonymous_volumes(view: StoreView) -> tuple[AnonymousVolumeView, ...]:
    """Return the anonymous volumes that are not known to be empty, by service, slot and mount point."""
    mounts = [mount for mount in _list_anonymous_mounts(view) if mount.has_data]
    mounts.sort(key=lambda mount: (mount.service_name, mount.slot, mount.target, mount.recency))
    return tuple([describe_anonymous_volume(view, mount) for mount in mounts])


def _list_anonymous_mounts(view: StoreView) -> list[DataMount]:
    return [mount for mount in view.data_mounts.all() if mount.is_anonymous]


def describe_anonymous_volume(view: StoreView, mount: DataMount) -> AnonymousVolumeView:
    return AnonymousVolumeView(
        name=mount.source,
        node_id=NodeId("") if mount.departed_host else mount.node_id,
        node=mount.departed_host or format_node_name(view, mount.node_id),
        stack=mount.stack,
        service=mount.service_name,
        slot=mount.slot,
        target=mount.target,
        content=mount.content,
        is_in_use=mount.is_in_use,
        last_used_at=mount.last_used_at,
        is_disposable=mount.is_disposable,
        can_expire=mount.can_expire,
        expires_at=mount.expires_at,
    )


def find_anonymous_volume(view: StoreView, name: str) -> DataMount | None:
    """Return the anonymous volume whose name begins with `name`, or None. A named volume takes precedence.

    Raises PRECONDITION if several volumes match.
    """
    if not may_name_anonymous_volume(name) or view.volumes.get_by_name(name) is not None:
        return None
    found = [mount for mount in _list_anonymous_mounts(view) if mount.source.startswith(name)]
    # A host that has rejoined reports the same volume as the node that it was before.
    found = [mount for mount in found if not is_node_lost(view.node(mount.node_id))] or found[:1]
    if len(found) > 1:
        hint = "see their full names and nodes with `swarm volume ls --anonymous --no-trunc`"
        raise SwarmError(ErrorCode.PRECONDITION, f"{name} matches several anonymous volumes", {"hint": hint})
    return found[0] if found else None


def owns_anonymous_volume(user: User, service: str, stack: str) -> bool:
    """Return True if the user may see, export and delete the anonymous volumes of this service."""
    return owns_name(user, service) and (not stack or owns_stack(user, stack))


def authorize_anonymous_volume(view: StoreView, user: User, name: str) -> None:
    """Raise DENIED unless `name` is an anonymous volume that only the user's services have mounted."""
    mount = find_anonymous_volume(view, name)
    uses = [] if mount is None else view.data_mounts.list_for_source(mount.source)
    if not uses or not all(owns_anonymous_volume(user, use.service_name, use.stack) for use in uses):
        text = f"the stacks of {user.name} have no anonymous volume {quote_input(name)}"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "list yours with `swarm volume ls --anonymous`"})


def require_reachable_node(view: StoreView, mount: DataMount) -> None:
    """Raise PRECONDITION if the volume's node is down or has left."""
    if mount.departed_host:
        text = f"volume {mount.short_source} is on {mount.departed_host}, which has left the cluster"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "join that host again"})
    if is_node_lost(view.node(mount.node_id)):
        node = format_node_name(view, mount.node_id)
        hint = f"start that node, or give up all of its data with `swarm node rm --force {node}`"
        raise SwarmError(
            ErrorCode.PRECONDITION, f"volume {mount.short_source} is on {node}, which is down", {"hint": hint}
        )


def find_prunable_volume(view: StoreView, name: str) -> DataMount:
    """Return the anonymous volume to delete, or raise `SwarmError`. Its node checks again that it is unused."""
    mount = find_anonymous_volume(view, name)
    if mount is None:
        hint = "list them with `swarm volume ls --anonymous`"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no anonymous volume {quote_input(name)}", {"hint": hint})
    if not mount.departed_host:
        require_reachable_node(view, mount)
    # The record can lag behind a task that has just stopped.
    tasks = view.slots_of_service(mount.service_id).get(mount.slot, ())
    if mount.is_in_use and any(task.is_on_node and task.node_id == mount.node_id for task in tasks):
        text = f"volume {mount.short_source} is in use by {mount.service_name}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "remove the service, or scale it to 0, first"})
    return mount
