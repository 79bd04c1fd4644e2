"""How a node handles the replies of the managers and of the image transfer process."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest
import trio

from swarm.actors.agent.finder import ManagerPool
from swarm.actors.context import NodeContext
from swarm.actors.images.node_images import RESTART_DELAY_S, NodeImages
from swarm.executors.base import TemporaryError
from swarm.executors.capabilities import SharedImage
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind, ImageSummary
from swarm.transfer.service import TransferService
from swarm.wire.messages.images import ImageHolder, ImageHolders

IMAGE = f"app:1@sha256:{'a' * 64}"


def make_node_images(
    found: ImageHolders,
    kind: FailureKind,
    orders: list[transfer.FetchImage] | None = None,
    catalog: tuple[ImageSummary, ...] = (),
) -> NodeImages:
    """Return the `NodeImages` of a node whose transfer process fails every fetch."""

    async def ask_leader(to: str, request: object, *, timeout_s: float) -> ImageHolders:
        return found

    async def ask(request: object, on_progress: object = None) -> object:
        if not isinstance(request, transfer.FetchImage):
            return transfer.ImageInventory(catalog, 4243, "", False)
        if orders is not None:
            orders.append(request)
        return Failure(kind, "cannot connect to any node that has the image")

    made = NodeImages(
        cast(NodeContext, SimpleNamespace()),
        cast(ManagerPool, SimpleNamespace(ask_leader=ask_leader)),
        cast(TransferService, SimpleNamespace(ask=ask)),
        lambda: None,
    )
    made._started.set()
    return made


async def test_image_just_deleted_from_its_only_node_counts_as_absent() -> None:
    """The managers still list the image on that node, but the registry may have it."""
    assert await make_node_images(ImageHolders((), "10.0.0.1", True), FailureKind.UNREACHABLE).bring(IMAGE) is None


@pytest.mark.parametrize("is_in_catalog", [True, False])
async def test_restarted_node_reads_its_catalog_before_it_turns_to_the_registry(is_in_catalog: bool) -> None:
    """Until it has read the catalog, the node reports no images, so the managers know of no node that has this one."""
    own = ImageSummary(IMAGE.partition("@")[2], "app:1", id="sha256:1", size_bytes=1)
    images = make_node_images(ImageHolders((), "10.0.0.1"), FailureKind.UNREACHABLE, catalog=(own,) * is_in_catalog)
    images._is_wanted.set()
    assert await images.bring(IMAGE) == (SharedImage("sha256:1", "app:1") if is_in_catalog else None)


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        (FailureKind.UNREACHABLE, "10.0.0.2|node2"),
        (FailureKind.NO_SPACE, "not enough disk space"),
        (FailureKind.TEMPORARY, "waiting for image"),
    ],
)
async def test_fetch_failure_is_reported_with_its_reason(kind: FailureKind, text: str) -> None:
    holders = ImageHolders((ImageHolder("node2", "10.0.0.2:4243", True),), "10.0.0.1")
    with pytest.raises(TemporaryError, match=text):
        await make_node_images(holders, kind).bring(IMAGE)


async def test_digest_under_another_name_is_recorded_under_its_offered_name() -> None:
    orders: list[transfer.FetchImage] = []
    holders = ImageHolders((ImageHolder("node2", "10.0.0.2:4243"),), "10.0.0.1", False, "blog-app:latest", False)
    with pytest.raises(TemporaryError):
        await make_node_images(holders, FailureKind.TEMPORARY, orders).bring(IMAGE)
    assert [(order.image, order.assigns_name) for order in orders] == [(f"blog-app:latest@sha256:{'a' * 64}", False)]


async def test_request_continues_once_a_process_that_failed_to_start_is_running(autojump_clock) -> None:
    errors = [OSError("Address already in use")]

    async def run(credentials: object, cluster_id: str, started: trio.Event) -> None:
        if errors:
            raise errors.pop()
        started.set()
        await trio.sleep_forever()

    async def ask(request: object, on_progress: object = None) -> object:
        return transfer.ImageInventory((), 4243, "", False)

    images = NodeImages(
        cast(NodeContext, SimpleNamespace(credentials=None, cluster_id="c")),
        cast(ManagerPool, SimpleNamespace()),
        cast(TransferService, SimpleNamespace(has_saved_state=lambda: False, run=run, ask=ask)),
        lambda: None,
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(images.run)
        start = trio.current_time()
        await images.ask_transfer(transfer.GetImageInventory())
        assert trio.current_time() - start == RESTART_DELAY_S
        nursery.cancel_scope.cancel()
