"""The actor `files`: answers operators' requests about secrets and configs.

`secret_requests.py` decides, `control/requests.py` reads and commits.
"""

from __future__ import annotations

from swarm.actors.control.requests import OperatorsActor, Read
from swarm.actors.render_fallback import shown
from swarm.model.changes import Group
from swarm.model.store.view import StoreView
from swarm.plan.requests import secrets as secret_requests
from swarm.plan.requests.authorization import authorize_changes
from swarm.runtime.actor import on
from swarm.runtime.turn import Turn
from swarm.wire.messages import secrets as api


class FilesApi(OperatorsActor):
    """Serves `swarm/wire/messages/secrets.py`."""

    @on(api.CreateFile)
    def create(self, request: api.CreateFile, turn: Turn[api.FileView]) -> None:
        self._write_then_read(
            turn,
            lambda view: secret_requests.create_file(view, request, self._clock.now()),
            lambda after: secret_requests.file_view(after, request.kind, request.name),
        )

    @on(api.UpdateFile)
    def update(self, request: api.UpdateFile, turn: Turn[api.FileWritten]) -> None:
        """Store new content and update the services that use it, or only show what that would do."""

        def group_for(view: StoreView) -> Group:
            return secret_requests.update_file(view, request, self._author(turn), self._clock.now())

        def decide(view: StoreView) -> tuple[Group, Read[api.FileWritten]]:
            group = group_for(view)
            return group, lambda after: secret_requests.file_written(after, request, group)

        def preview(view: StoreView) -> api.FileWritten:
            return secret_requests.planned(view, request, authorize_changes(view, group_for(view), self._author(turn)))

        if request.plan_only:
            self._read(turn, False, preview)
        else:
            self._write(turn, decide)

    @on(api.RemoveFiles)
    def remove(self, request: api.RemoveFiles, turn: Turn[tuple[api.FileView, ...]]) -> None:
        """Remove files with all of their versions, and answer with them."""

        def decide(view: StoreView) -> tuple[Group, Read[tuple[api.FileView, ...]]]:
            views = secret_requests.describe_files(view, request.kind, request.names)
            return secret_requests.remove_files(view, request.kind, [one.name for one in views]), lambda after: views

        self._write(turn, decide)

    @on(api.ListFiles)
    def list_files(self, request: api.ListFiles, turn: Turn[tuple[api.FileView, ...]]) -> None:
        self._read(turn, request.stale, lambda view: secret_requests.file_views(view, request.kind, shown))

    @on(api.InspectFile)
    def inspect(self, request: api.InspectFile, turn: Turn[api.FileView]) -> None:
        """Get one secret or config, without its content."""
        self._read(turn, False, lambda view: secret_requests.file_view(view, request.kind, request.name))

    @on(api.ReadConfig)
    def read_config(self, request: api.ReadConfig, turn: Turn[api.ConfigContent]) -> None:
        self._read(turn, False, lambda view: secret_requests.config_content(view, request.name, request.number))
