"""Uploads an image from this machine's engine to a cluster over a login, sending only the layers that the cluster lacks."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import cast

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, exit_with_error
from swarm.commands.common.progress import ProgressDisplay
from swarm.commands.services.image_archive import (
    ImageArchive,
    LocalImage,
    explain_export_errors,
    export_images,
    find_local_image,
)
from swarm.executors.base import ExecutorError
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.image import UPLOAD_CHUNK_BYTES_MAX, add_default_tag
from swarm.model.specs import Platform
from swarm.model.text.quantities import format_size, pluralize
from swarm.plan.images.platforms import can_run_image, format_platform
from swarm.plan.images.variants import choose_variant, list_node_platforms
from swarm.ports.clock import monotonic_seconds
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.client import LocalClient
from swarm.wire.messages.control import ListNodes
from swarm.wire.messages.image_uploads import (
    ENGINE_REFUSED_DETAIL,
    CompleteUpload,
    SendLayerChunk,
    UploadImage,
    UploadTicket,
)

OPEN_TIMEOUT_S = 180.0
"""Seconds to wait for an upload to be accepted. This allows for an election, and for the transfer process to start."""
CHUNK_TIMEOUT_S = 300.0
"""Seconds to wait for a chunk to be stored. This allows for a link of 30 kbit/s."""
REOPEN_AFTER_S = 240.0
"""Seconds of exporting after which an upload is opened again. A manager waits only 600 s for the first chunk."""
IMPORT_TIMEOUT_S = 2000.0
"""Seconds to wait for the import. The manager gives up slightly earlier, with a more specific error."""
COMPRESSION_LEVEL = 3
"""The zlib level. Higher levels save little and are slower than most uplinks."""


class _Exports:
    """The images that one command has exported.

    Images often share their large layers, so the first export also includes the expected images that the cluster lacks.
    """

    def __init__(self, context: Context, expected: Iterable[str], files: ExitStack) -> None:
        self.expected = dict.fromkeys(map(add_default_tag, expected))
        """The names of the images that the command may still upload."""
        self._context = context
        self._files = files
        self._variants: dict[str, list[ImageArchive]] = {}
        self._chosen: dict[LocalImage, ImageArchive] = {}

    def export(self, image: LocalImage, display: ProgressDisplay) -> ImageArchive:
        """Return the variant of an image that is to be uploaded. Raises `ExecutorError` or `SwarmError`."""
        if image.id not in self._variants:
            others = [*self._iter_needed_images()]
            display.show(f"{', '.join(it.name for it in (image, *others))}: exporting")
            self._variants |= self._files.enter_context(export_images([image, *others]))
        if image not in self._chosen:
            self._chosen[image] = _choose_variant(self._context, image, self._variants[image.id], display)
        return self._chosen[image]

    def _iter_needed_images(self) -> Iterator[LocalImage]:
        names, self.expected = self.expected, {}
        for name in names:
            with suppress(ExecutorError, SwarmError):  # The image's own upload reports the error.
                image = find_local_image(name)
                if image and not _send_dry_run(self._context, _build_request(image)):
                    yield image


_exports: ContextVar[_Exports | None] = ContextVar("exports", default=None)


@contextmanager
def share_exports(context: Context, expected: Iterable[str] = ()) -> Iterator[_Exports]:
    """Export each image at most once within the block, and export the `expected` images together.

    A nested block shares the exports of the outermost one, and its own `expected` is ignored.
    """
    with ExitStack() as files:
        exports = _exports.get() or _Exports(context, expected, files)
        token = _exports.set(exports)
        try:
            yield exports
        finally:
            _exports.reset(token)


def _choose_variant(
    context: Context, image: LocalImage, variants: Sequence[ImageArchive], display: ProgressDisplay
) -> ImageArchive:
    if len(variants) == 1:
        return variants[0]
    views = context.ask_or_raise(ListNodes(), DAEMON_REQUEST_TIMEOUT_S)
    nodes = list_node_platforms((view.node for view in views), image.placement.constraints)
    chosen = variants[choose_variant([it.platform for it in variants], nodes, image.placement.platforms)]
    if not image.placement.platforms and 0 < sum(can_run_image(node, chosen.platform) for node in nodes) < len(nodes):
        display.end()
        output.note(
            f"note: only one platform of an image can be uploaded, so {image.name} will run only on the "
            f"{format_platform(chosen.platform)} nodes; to use all nodes, push the image to a registry"
        )
    return chosen


def require_local_image(name: str) -> LocalImage:
    """Return the image of this name in this machine's engine. Exit with an error if there is none."""
    try:
        image = find_local_image(name)
    except ExecutorError as error:
        exit_with_error(f"cannot read image {name}: {error}")
    if image is None:
        exit_with_error(f"this machine's engine has no image {name}", hint="run `docker images` to list its images")
    return image


def check_upload(context: Context, image: LocalImage) -> str:
    """Check an upload without sending anything. Return the image's digest if the cluster already has the image, and
    otherwise an empty string. Raises `SwarmError`.
    """
    with _open_exporter(context, image, ProgressDisplay(context.quiet)) as export:
        return _send_dry_run(context, _prepare_request(context, image, export))


def upload_image(context: Context, image: LocalImage) -> str:
    """Upload an image, showing progress, and return its digest in the cluster. Raises `SwarmError`."""
    display = ProgressDisplay(context.quiet)
    with _open_exporter(context, image, display) as export:
        request = _prepare_request(context, image, export)
        try:
            return _run_upload(context, image, request, export, display)
        except SwarmError as error:
            if ENGINE_REFUSED_DETAIL not in error.details:
                raise
        display.show(f"{image.name}: the node could not import the image; sending all layers")
        return _run_upload(context, image, evolve(request, sends_all=True), export, display)


@contextmanager
def _open_exporter(
    context: Context, image: LocalImage, display: ProgressDisplay
) -> Iterator[Callable[[], ImageArchive]]:
    """Yield a function that returns the image's archive. The export is slow, so it runs only on the first call.

    On exit, end the display and turn an `ExecutorError` into a `SwarmError`.
    """
    try:
        with share_exports(context) as exports, explain_export_errors(image.name):
            exports.expected.pop(add_default_tag(image.name), None)
            yield partial(exports.export, image, display)
    except ExecutorError as error:
        raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None
    finally:
        display.end()


def _build_request(image: LocalImage) -> UploadImage:
    """Return an image's upload request, with only the details that are known without an export."""
    return UploadImage(
        add_default_tag(image.name), image.id, image.layers, Platform() if image.has_manifest_id else image.platform
    )


def _prepare_request(context: Context, image: LocalImage, export: Callable[[], ImageArchive]) -> UploadImage:
    request = _build_request(image)
    if not image.has_manifest_id:
        return request
    # Nodes recognize a build by its configuration, which the containerd store reveals only in an export. The dry run
    # raises a refusal before that slow step.
    _send_dry_run(context, request)
    archive = export()
    return evolve(request, image_id=archive.config_digest, layers=archive.layers, platform=archive.platform)


def _send_dry_run(context: Context, request: UploadImage) -> str:
    """Ask whether the cluster would accept an upload, without sending any layer. Raises `SwarmError` if it would not.

    Return the image's digest if the cluster already has the image, and otherwise an empty string.
    """
    with (
        LocalClient(context.socket) as client,
        closing(_open_upload(client, evolve(request, plan_only=True))) as stream,
    ):
        return next(stream).digest


def _open_upload(client: LocalClient, request: UploadImage) -> Generator[UploadTicket, None, None]:
    """Yield the upload's ticket. The upload stays open until the generator is closed."""
    stream = cast("Generator[UploadTicket, None, None]", client.stream(request, timeout_s=OPEN_TIMEOUT_S))
    with closing(stream):
        try:
            ticket = next(stream, None)
        except SwarmError as error:
            if has_cause(error, ErrorCause.UNKNOWN_MESSAGE):
                text = f"cannot upload image {request.name}: the managers have an older version of swarm"
                hint = "upgrade all managers, or push the image to a registry"
                raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": hint}) from None
            raise
        if ticket is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "the upload was interrupted; run the command again")
        yield ticket


def _run_upload(
    context: Context,
    image: LocalImage,
    request: UploadImage,
    export: Callable[[], ImageArchive],
    display: ProgressDisplay,
) -> str:
    # All requests use one connection, because another connection might reach another manager.
    with LocalClient(context.socket) as client, closing(_open_upload(client, request)) as stream:
        ticket = next(stream)
        if ticket.digest:
            digest = client.ask(CompleteUpload(ticket.upload_id), timeout_s=IMPORT_TIMEOUT_S)
            display.show(f"{image.name}: the cluster already has this build")
            return digest
        opened_at = monotonic_seconds()
        archive = export()
        if monotonic_seconds() - opened_at < REOPEN_AFTER_S:
            sent_bytes = _send_layers(client, ticket, archive, image.name, display)
            display.show(f"{image.name}: importing")
            digest = client.ask(CompleteUpload(ticket.upload_id, archive.config), timeout_s=IMPORT_TIMEOUT_S)
            display.show(_format_summary(image.name, request.layers, ticket.missing, sent_bytes + len(archive.config)))
            return digest
    return _run_upload(context, image, request, export, display)  # `export` now returns at once


def _send_layers(
    client: LocalClient, ticket: UploadTicket, archive: ImageArchive, name: str, display: ProgressDisplay
) -> int:
    """Send the missing layers, and return the number of compressed bytes that were sent."""
    sizes = {layer: archive.get_stored_size(layer) for layer in ticket.missing}
    total, done_bytes, sent_bytes = format_size(sum(sizes.values())), 0, 0
    for layer, size in sizes.items():
        for chunk, position in archive.read_layer(layer):
            data, is_last = zlib.compress(chunk, COMPRESSION_LEVEL), len(chunk) < UPLOAD_CHUNK_BYTES_MAX
            client.ask(SendLayerChunk(ticket.upload_id, layer, data, is_last), timeout_s=CHUNK_TIMEOUT_S)
            sent_bytes += len(data)
            display.show(f"{name}: uploading {format_size(done_bytes + position)} of {total}")
        done_bytes += size
    return sent_bytes


def _format_summary(name: str, layers: Sequence[str], missing: Sequence[str], sent_bytes: int) -> str:
    return f"{name}: uploaded {len(missing)} of {pluralize(len(set(layers)), 'layer')}, {format_size(sent_bytes)} sent"
