"""Defines the workload type for confined tasks. The workload includes a callback that the executor uses to ask the
managers to authorize a local image.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.executors.base import Workload
from swarm.model.ids import TaskId

AuthorizeImage: TypeAlias = Callable[[TaskId, tuple[str, ...]], Awaitable[None]]
"""A callback that takes a task ID and the names of the local image that the task would run. It raises `ExecutorError`
if the task is not allowed to run the image, and `TemporaryError` if no manager responds.
"""


@frozen
class ConfinedWorkload(Workload):
    """The workload that the agent passes to an executor when the task is confined, that is, when its spec restricts its
    host privileges.
    """

    authorize_image: AuthorizeImage = field(kw_only=True, eq=False, repr=False)
