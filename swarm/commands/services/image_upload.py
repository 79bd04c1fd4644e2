"""Uploads an image from this machine's engine to a cluster over a login, sending only the layers that the cluster lacks."""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import cache
from typing import cast

from attrs import evolve

from swarm.commands.common.context import Context, exit_with_error
from swarm.commands.common.progress import ProgressDisplay
from swarm.commands.services.image_archive import ImageArchive, LocalImage, export_image, find_local_image
from swarm.executors.base import ExecutorError
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.image import UPLOAD_CHUNK_BYTES_MAX, add_default_tag
from swarm.model.text.quantities import format_size, pluralize
from swarm.ports.clock import monotonic_seconds
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.client import LocalClient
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
    with _open_exporter(image, ProgressDisplay(context.quiet)) as export:
        return _send_dry_run(context, _prepare_request(context, image, export))


def upload_image(context: Context, image: LocalImage) -> str:
    """Upload an image, showing progress, and return its digest in the cluster. Raises `SwarmError`."""
    display = ProgressDisplay(context.quiet)
    with _open_exporter(image, display) as export:
        request = _prepare_request(context, image, export)
        try:
            return _run_upload(context, image, request, export, display)
        except SwarmError as error:
            if ENGINE_REFUSED_DETAIL not in error.details:
                raise
        display.show(f"{image.name}: the node could not import the image; sending all layers")
        return _run_upload(context, image, evolve(request, sends_all=True), export, display)


@contextmanager
def _open_exporter(image: LocalImage, display: ProgressDisplay) -> Iterator[Callable[[], ImageArchive]]:
    """Yield a function that returns the image's archive. The export is slow, so it runs only on the first call.

    On exit, end the display and turn an `ExecutorError` into a `SwarmError`.
    """

    @cache
    def export() -> ImageArchive:
        display.show(f"{image.name}: exporting")
        return stack.enter_context(export_image(image))

    try:
        with ExitStack() as stack:
            yield export
    except ExecutorError as error:
        raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None
    finally:
        display.end()


def _prepare_request(context: Context, image: LocalImage, export: Callable[[], ImageArchive]) -> UploadImage:
    request = UploadImage(add_default_tag(image.name), image.id, image.layers, image.platform)
    if not image.has_manifest_id:
        return request
    # Nodes recognize a build by its configuration, which the containerd store reveals only in an export. The dry run
    # raises any refusal before that slow step.
    _send_dry_run(context, request)
    return evolve(request, image_id=f"sha256:{hashlib.sha256(export().config).hexdigest()}")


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
            display.show(_format_summary(image, ticket.missing, sent_bytes + len(archive.config)))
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


def _format_summary(image: LocalImage, missing: Sequence[str], sent_bytes: int) -> str:
    layers = pluralize(len(set(image.layers)), "layer")
    return f"{image.name}: uploaded {len(missing)} of {layers}, {format_size(sent_bytes)} sent"
