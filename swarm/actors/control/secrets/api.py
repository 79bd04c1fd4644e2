"""The `files` actor: handles operator requests about secrets and configs.

`plan/requests/secrets.py` computes the changes, and `control/requests.py` reads and commits.
"""

from __future__ import annotations

from swarm.actors.control.requests import QuotaApiActor, ReplyBuilder
from swarm.actors.render_fallback import render_or_fall_back
from swarm.model.changes import Transaction
from swarm.model.store.view import StoreView
from swarm.plan.requests import secrets as secret_requests
from swarm.plan.requests.authorization import authorize_changes
from swarm.runtime.actor import handles
from swarm.runtime.turn import Turn
from swarm.wire.messages import secrets as api


class FilesApi(QuotaApiActor):
    """The secret and config API actor. Handles the messages in `swarm/wire/messages/secrets.py`."""

    @handles(api.CreateFile)
    def create(self, request: api.CreateFile, turn: Turn[api.FileView]) -> None:
        self._write_then_read(
            turn,
            lambda view: secret_requests.create_file(view, request, self._clock.now()),
            lambda after: secret_requests.build_file_view(after, request.kind, request.name),
        )

    @handles(api.UpdateFile)
    def update(self, request: api.UpdateFile, turn: Turn[api.UpdateFileResult]) -> None:
        """Store new content and update the services that use it, or only report the effect if this is a dry run."""

        def build_transaction(view: StoreView) -> Transaction:
            return secret_requests.update_file(view, request, self._get_author(turn), self._clock.now())

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[api.UpdateFileResult]]:
            group = build_transaction(view)
            return group, lambda after: secret_requests.build_update_reply(after, request, group)

        def build_dry_run_result(view: StoreView) -> api.UpdateFileResult:
            return secret_requests.build_dry_run_reply(
                view, request, authorize_changes(view, build_transaction(view), self._get_author(turn))
            )

        if request.plan_only:
            self._serve_read(turn, False, build_dry_run_result)
        else:
            self._serve_write(turn, decide)

    @handles(api.RemoveFiles)
    def remove(self, request: api.RemoveFiles, turn: Turn[tuple[api.FileView, ...]]) -> None:
        """Remove secrets or configs with all their versions, and reply with what was removed."""

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[tuple[api.FileView, ...]]]:
            views = secret_requests.describe_files(view, request.kind, request.names)
            return secret_requests.remove_files(view, request.kind, [file.name for file in views]), lambda after: views

        self._serve_write(turn, decide)

    @handles(api.ListFiles)
    def list_files(self, request: api.ListFiles, turn: Turn[tuple[api.FileView, ...]]) -> None:
        self._serve_read(
            turn, request.stale, lambda view: secret_requests.list_file_views(view, request.kind, render_or_fall_back)
        )

    @handles(api.InspectFile)
    def inspect(self, request: api.InspectFile, turn: Turn[api.FileView]) -> None:
        """Return one secret or config, without its content."""
        self._serve_read(turn, False, lambda view: secret_requests.build_file_view(view, request.kind, request.name))

    @handles(api.ReadConfig)
    def read_config(self, request: api.ReadConfig, turn: Turn[api.ConfigContent]) -> None:
        self._serve_read(
            turn, False, lambda view: secret_requests.get_config_content(view, request.name, request.number)
        )
