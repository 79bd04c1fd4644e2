"""The workload of a confined task, which gives its executor a way to ask the managers about local images."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeAlias

from attrs import field, frozen

from swarm.executors.base import Workload
from swarm.model.ids import TaskId

AuthorizeImage: TypeAlias = Callable[[TaskId, tuple[str, ...]], Awaitable[None]]
"""Takes a task and the names of the local image that it would run. Raises `ExecutorError` if the task may not run the image,
and `TemporaryError` while no manager answers."""


@frozen
class ConfinedWorkload(Workload):
    """A workload whose spec has a confinement, as the agent passes it to an executor."""

    authorize_image: AuthorizeImage = field(kw_only=True, eq=False, repr=False)
