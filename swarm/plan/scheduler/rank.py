"""Ranks nodes for the scheduler. Each node's rank is a single integer, and lower is better.

The fields, from most to least significant:

- the group's recent failures on the node, if there are 5 or more (specific to the group)
- the service's active tasks on the node (specific to the group)
- the node's total number of active tasks (load, the same for every service)
- the reserved fraction of CPU or memory, whichever is larger (load)
- the node's index, in creation order (load)

Using one integer instead of a tuple keeps a heap of 100,000 nodes small and its comparisons cheap. The index in the
lowest bits makes the order total, so every leader chooses the same node.
"""

from __future__ import annotations

NODE_INDEX_BITS = 24
NODE_INDEX_MASK = (1 << NODE_INDEX_BITS) - 1
RESERVED_SHARE_BITS = 12
RESERVED_SHARE_MAX = (1 << RESERVED_SHARE_BITS) - 1
ACTIVE_TASKS_SHIFT = NODE_INDEX_BITS + RESERVED_SHARE_BITS
ACTIVE_TASKS_BITS = 24
ONE_ACTIVE_TASK = 1 << ACTIVE_TASKS_SHIFT
"""The value that adds one active task to a packed rank."""
GROUP_RANK_SHIFT = ACTIVE_TASKS_SHIFT + ACTIVE_TASKS_BITS
_SERVICE_TASK_COUNT_BITS = 24


def pack_load_key(index: int, active_tasks: int, reserved_share: int) -> int:
    """Pack a node's load into an integer: its active tasks, then its reserved fraction in units of 1/4095, then its index."""
    return active_tasks << ACTIVE_TASKS_SHIFT | reserved_share << NODE_INDEX_BITS | index


def compute_used_share(used: int, total: int) -> int:
    """Return `used / total`, scaled to the range 0 to `RESERVED_SHARE_MAX`. If `total` is zero, any usage counts as
    fully used.
    """
    if used <= 0:
        return 0
    return RESERVED_SHARE_MAX if used >= total else used * RESERVED_SHARE_MAX // total


def pack_group_rank(faults: int, count: int) -> int:
    """Pack the group-specific part of a node's rank into an integer.

    `faults` is the more significant field: the number of recent failures on the node, or 0 if the node is not
    considered faulty. `count` is the number of the service's tasks on the node.
    """
    return faults << _SERVICE_TASK_COUNT_BITS | count


def pack_rank(group_rank: int, load_key: int) -> int:
    """Pack a node's full rank: the group-specific part first, then the load."""
    return group_rank << GROUP_RANK_SHIFT | load_key
