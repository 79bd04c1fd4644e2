"""Implements `swarm image ...`: images that nodes pass to each other."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Iterable, Sequence
from typing import Any

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, ExitCode, stop, usage
from swarm.commands.common.listing import Listing
from swarm.commands.common.progress import Display, Wait
from swarm.commands.services.image_digests import offer
from swarm.model.image import DIGEST_LENGTH_SHORT
from swarm.ports.clock import pause
from swarm.wire.messages.images import (
    ImageView,
    ListImages,
    Prunable,
    PruneAllImages,
    PruneImages,
    RemoveImages,
    SpreadImage,
)

LOADED = "Loaded image: "
"""What the engine says before the name of each image that it has loaded."""
POLL_S = 0.5
"""Between two questions who has an image."""


def list_images(context: Context) -> None:
    views = context.ask(ListImages())
    listing.show(context, views, IMAGES)


def _row(view: ImageView) -> tuple[str, ...]:
    nodes, services = ", ".join(view.nodes), "; ".join(view.services)
    return view.name, view.digest[:DIGEST_LENGTH_SHORT], output.size(view.size_bytes), nodes, services


IMAGES = Listing[ImageView](
    ("IMAGE", "DIGEST", "SIZE", "NODES", "SERVICES AND REVISIONS"),
    lambda views: map(_row, views),
    lambda view: view.digest,
    {"name": lambda view: [view.name], "node": lambda view: view.nodes},
)


def push(context: Context, images: Sequence[str], nodes: Sequence[str], wait: Wait) -> None:
    """Offer images of this machine, and wait until the nodes have them."""
    offered = {offer(context, image, with_note=False).digest: image for image in images}
    wanted = {digest: context.ask(SpreadImage(digest, tuple(nodes))) for digest in offered}
    context.show([*offered], offered)
    output.deliver()
    if not wait.detach:
        _wait_for(context, offered, wanted, wait.begun())


def push_over(target: str, images: Sequence[str], nodes: Sequence[str]) -> None:
    """Send images of this machine to a manager by SSH, which brings them to the nodes. Needs no node here."""
    if target.startswith("-"):
        usage(f"--over {target}: write USER@HOST")
    receiving = ["swarm", "image", "receive", *(word for name in nodes for word in ("--node", name))]
    try:
        with subprocess.Popen(["docker", "save", "--", *images], stdout=subprocess.PIPE) as saving:
            done = subprocess.run(["ssh", "-C", target, shlex.join(receiving)], stdin=saving.stdout, check=False)
    except OSError as error:
        stop(f"{error.filename} cannot be run: {error.strerror}")
    if saving.returncode or done.returncode:
        raise SystemExit(done.returncode or int(ExitCode.FAILED))


def receive(context: Context, nodes: Sequence[str], wait: Wait) -> None:
    """Load images from standard input into this machine's engine, then push them."""
    from swarm.executors.base import ExecutorError
    from swarm.executors.docker.connection.engine import Engine

    if sys.stdin.isatty():
        usage("the images come by standard input: docker save app | ssh root@m1 swarm image receive")
    try:
        loaded = Engine(os.environ).ask(_load, failing_is_final=True)
    except ExecutorError as error:
        stop(str(error))
    lines = [str(message.get("stream", "")).strip() for message in loaded]
    names = [line.removeprefix(LOADED) for line in lines if line.startswith(LOADED)]
    if not names:
        stop("no image with a name came by standard input")
    push(context, names, nodes, wait)


def _load(api: Any) -> list[dict[str, Any]]:
    """What the engine says while it loads the images from standard input."""
    return [*api.load_image(sys.stdin.buffer)]


def _wait_for(context: Context, images: dict[str, str], wanted: dict[str, tuple[str, ...]], wait: Wait) -> None:
    """Wait until all wanted nodes have the images. A node that cannot get one ends the command with the reason."""
    display = Display(wait.quiet)
    while True:
        found = {view.digest: view for view in context.ask(ListImages()) if view.digest in images}
        missing = {digest: [*set(names) - set(_nodes(found, digest))] for digest, names in wanted.items()}
        texts = [
            f"{images[digest]}: on {len(names) - len(missing[digest])} of {output.counted(len(names), 'node')}"
            for digest, names in wanted.items()
        ]
        display.show("; ".join(texts))
        if not any(missing.values()):
            display.end()
            return
        troubles = [text for digest in missing for text in (found[digest].trouble if digest in found else ())]
        if troubles or wait.left_s() == 0:
            display.end()
            for text in troubles:
                output.note(f"error: {text}")
            names = ", ".join(sorted({name for each in missing.values() for name in each}))
            stop(f"not all images are on {names}", ExitCode.FAILED if troubles else ExitCode.NOT_CONVERGED)
        pause(POLL_S)


def _nodes(found: dict[str, ImageView], digest: str) -> Iterable[str]:
    return found[digest].nodes if digest in found else ()


def remove(context: Context, images: Sequence[str]) -> None:
    """Delete images that no service needs: all that are named, or none."""
    gone = context.ask(RemoveImages(tuple(images)))
    digests = [one.digest for one in gone]
    context.show(gone, digests, lambda: output.print_lines(f"{one.name}@{one.digest}" for one in gone))


def prune(context: Context, *, dry_run: bool, is_all: bool = False) -> None:
    """Delete what nothing needs, and say how much that is. With `is_all`, also what others than swarm brought."""
    silent: tuple[str, ...] = ()
    if is_all:
        answer = context.ask(PruneAllImages(plan_only=dry_run))
        found, silent = answer.images, answer.silent
    else:
        found = context.ask(PruneImages(plan_only=dry_run))
    _show_prunable(context, found, dry_run=dry_run)
    if silent:
        stop(f"{', '.join(silent)}: no answer, so nothing is known of the images there")


def _show_prunable(context: Context, found: Sequence[Prunable], *, dry_run: bool) -> None:
    if context.json or context.quiet:
        context.show(found, (one.digest for one in found), lambda: None)
        return
    rows = [(one.node, one.name, one.digest[:DIGEST_LENGTH_SHORT], output.size(one.size_bytes)) for one in found]
    if not rows:
        output.print_lines(["no image can go: all of them are needed"])
        return
    output.print_table(("NODE", "IMAGE", "DIGEST", "SIZE"), rows)
    verb = "would be deleted" if dry_run else "are being deleted"
    output.note(f"{output.counted(len(rows), 'image')} {verb}; layers that others share stay")
