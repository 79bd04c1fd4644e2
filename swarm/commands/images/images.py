"""Implements the `swarm image` commands, which manage the images that nodes distribute or pull for tasks."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Iterable, Sequence
from typing import Any

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, ExitCode, exit_on_error, exit_with_error, exit_with_usage_error
from swarm.commands.common.listing import Listing
from swarm.commands.common.progress import (
    Ask,
    Done,
    Failed,
    Goal,
    Pending,
    Status,
    WaitOptions,
    WaitResult,
    poll,
    try_wait_for,
)
from swarm.commands.services.image_digests import offer_image, uses_login
from swarm.model.image import SHORT_DIGEST_LENGTH
from swarm.model.text.quantities import format_size, pluralize
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.images import (
    ImageView,
    ListImages,
    PrunableImage,
    PruneAllImages,
    PruneImages,
    RemoveImages,
    SpreadImage,
)

LOADED_IMAGE_PREFIX = "Loaded image: "
"""The prefix that the engine prints before the name of each image it has loaded."""
POLL_INTERVAL_S = 0.2
"""Seconds between checks of which nodes have an image."""


def list_images(context: Context) -> None:
    views = context.ask(ListImages())
    listing.show_list(context, views, IMAGE_LISTING)


def _build_row(view: ImageView) -> tuple[str, ...]:
    nodes, services = ", ".join(view.nodes), "; ".join(view.services)
    return view.name, view.digest[:SHORT_DIGEST_LENGTH], format_size(view.size_bytes), nodes, services


IMAGE_LISTING = Listing[ImageView](
    ("IMAGE", "DIGEST", "SIZE", "NODES", "SERVICES AND REVISIONS"),
    lambda views: map(_build_row, views),
    lambda view: view.digest,
    {"name": lambda view: [view.name], "node": lambda view: view.nodes},
)


def push(context: Context, images: Sequence[str], nodes: Sequence[str], wait: WaitOptions) -> None:
    """Offer local images to the cluster, and wait until the nodes have them."""
    offered = {_share_image(context, image): image for image in images}
    target_nodes = {digest: context.ask(SpreadImage(digest, tuple(nodes))) for digest in offered}
    context.show([*offered], offered)
    output.flush_stdout()
    if not wait.detach:
        try_wait_for_distribution(context, offered, target_nodes, wait).get_or_exit()


def _share_image(context: Context, name: str) -> str:
    """Make a local image available to the nodes, and return its digest. From a login, the image is uploaded."""
    if not uses_login(context):
        return offer_image(context, name, print_note=False).digest
    from swarm.commands.services.image_upload import require_local_image, upload_image  # Slow: loads the Docker client.

    with exit_on_error():
        return upload_image(context, require_local_image(name))


def push_over_ssh(target: str, images: Sequence[str], nodes: Sequence[str], wait: WaitOptions) -> None:
    """Send local images over SSH to a manager, which distributes them to the nodes. No local node is required."""
    if target.startswith("-"):
        exit_with_usage_error(f"--over {target}: expected USER@HOST")
    receiving = ["swarm", "image", "receive", *(word for name in nodes for word in ("--node", name))]
    if wait.detach:
        receiving.append("--detach")
    if wait.timeout_s is not None:
        receiving += ["--timeout", f"{wait.timeout_s:.12g}s"]
    try:
        with subprocess.Popen(["docker", "save", "--", *images], stdout=subprocess.PIPE) as saving:
            done = subprocess.run(["ssh", "-C", target, shlex.join(receiving)], stdin=saving.stdout, check=False)
    except OSError as error:
        exit_with_error(f"{error.filename} cannot be run: {error.strerror}")
    if saving.returncode or done.returncode:
        raise SystemExit(done.returncode or int(ExitCode.FAILED))


def receive(context: Context, nodes: Sequence[str], wait: WaitOptions) -> None:
    """Load images from standard input into the local engine, then push them."""
    from swarm.executors.base import ExecutorError
    from swarm.executors.docker.connection.engine import Engine, apply_docker_context

    if sys.stdin.isatty():
        exit_with_usage_error(
            "expected images on standard input, as in `docker save app | ssh root@m1 swarm image receive`"
        )
    context.require_daemon()
    try:
        loaded = Engine(apply_docker_context(os.environ) if uses_login(context) else os.environ).ask(
            _load_from_stdin, failing_is_final=True
        )
    except ExecutorError as error:
        exit_with_error(str(error))
    lines = [str(message.get("stream", "")).strip() for message in loaded]
    names = [line.removeprefix(LOADED_IMAGE_PREFIX) for line in lines if line.startswith(LOADED_IMAGE_PREFIX)]
    if not names:
        exit_with_error("standard input contained no tagged image")
    push(context, names, nodes, wait)


def _load_from_stdin(api: Any) -> list[dict[str, Any]]:
    """Load images from standard input, and return the engine's messages."""
    return [*api.load_image(sys.stdin.buffer)]


def try_wait_for_distribution(
    context: Context, images: dict[str, str], target_nodes: dict[str, tuple[str, ...]], wait: WaitOptions
) -> WaitResult[Status]:
    """Wait until all target nodes have the images, a node fails to fetch one, or the wait times out."""
    interrupted: list[tuple[str, str]] = []

    def fetch(ask: Ask) -> Status:
        try:
            views = {view.digest: view for view in ask(ListImages()) if view.digest in images and not view.is_pulled}
        except SwarmError:
            interrupted[:] = [(digest, name) for digest, names in target_nodes.items() for name in names]
            raise
        missing = {it: sorted(set(names) - set(_get_image_nodes(views, it))) for it, names in target_nodes.items()}
        must_resume = bool(interrupted)
        for digest, name in [*interrupted]:
            if name in missing[digest]:
                _resume_transfer(ask, digest, name)
            interrupted.remove((digest, name))
        text = "; ".join(
            f"{images[digest]}: on {len(names) - len(missing[digest])} of {pluralize(len(names), 'node')}"
            for digest, names in target_nodes.items()
        )
        if not (waiting := ", ".join(sorted({name for names in missing.values() for name in names}))):
            return Done(text)
        # Errors from before the transfers were resumed may be due to the outage.
        if not must_resume and (troubles := [trouble for view in views.values() for trouble in view.trouble]):
            return Failed("; ".join([*troubles, f"some images are still missing on {waiting}"]))
        return Pending(f"{text}; waiting for {waiting}")

    goal = Goal(f"the push of {', '.join(images.values())}", "run `swarm image ls` to see which nodes have an image")
    return try_wait_for(poll(context, fetch, POLL_INTERVAL_S), lambda status: status, wait, goal)


def _resume_transfer(ask: Ask, digest: str, node: str) -> None:
    """Tell a node again to fetch an image, because a restarted leader forgets the transfers."""
    try:
        ask(SpreadImage(digest, (node,)))
    except SwarmError as error:
        if error.code in (ErrorCode.PRECONDITION, ErrorCode.NOT_FOUND):  # A node has not reconnected yet.
            raise SwarmError(ErrorCode.UNAVAILABLE, error.text) from None
        raise


def _get_image_nodes(views: dict[str, ImageView], digest: str) -> Iterable[str]:
    return views[digest].nodes if digest in views else ()


def remove(context: Context, images: Sequence[str]) -> None:
    """Delete images that no service needs, atomically: either all of the given images or none."""
    removed = context.ask(RemoveImages(tuple(images)))
    digests = [image.digest for image in removed]
    context.show(removed, digests, lambda: output.print_lines(f"{image.name}@{image.digest}" for image in removed))


def prune(context: Context, *, dry_run: bool, include_unmanaged: bool = False, keep: int = 0) -> None:
    """Delete unused images and report their sizes. With `include_unmanaged`, include images that swarm did not put on
    the nodes. With `keep`, also delete the images for rollbacks, except those of the last `keep` earlier versions.
    """
    silent: tuple[str, ...] = ()
    prunable = context.ask(PruneImages(dry_run, keep)) if keep or not include_unmanaged else ()
    if include_unmanaged:
        answer = context.ask(PruneAllImages(plan_only=dry_run))
        listed = {(image.node, image.digest) for image in prunable}
        prunable += tuple([image for image in answer.images if (image.node, image.digest) not in listed])
        silent = answer.silent
    _show_prunable_images(context, prunable, dry_run=dry_run)
    if not (prunable or keep or context.json or context.quiet):
        output.note("hint: older images are kept for rollbacks; to keep only the previous one, add `--keep 1`")
    if silent:
        exit_with_error(f"no response from {', '.join(silent)}: cannot determine which of their images to prune")


def _show_prunable_images(context: Context, images: Sequence[PrunableImage], *, dry_run: bool) -> None:
    if context.json or context.quiet:
        context.show(images, (image.digest for image in images), lambda: None)
        return
    rows = [
        (image.node, image.name, image.digest[:SHORT_DIGEST_LENGTH], format_size(image.size_bytes)) for image in images
    ]
    if not rows:
        output.print_lines(["nothing to prune: all images are needed"])
        return
    output.print_table(("NODE", "IMAGE", "DIGEST", "SIZE"), rows)
    verb = "would be deleted" if dry_run else "is being deleted" if len(rows) == 1 else "are being deleted"
    output.note(f"{pluralize(len(rows), 'image')} {verb}; layers shared with other images are kept")
