"""A confined task cannot reach another stack's local image by any reference that the engine resolves."""

from __future__ import annotations

import os
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from attrs import asdict, evolve

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.confined import ConfinedWorkload
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.image_access import check_image
from swarm.executors.docker.image_pulls import ImagePuller
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.model.specs.confinement import Confinement
from swarm.plan.images.access import find_local_image_refusal
from tests.plan.images.test_access import make_store
from tests.transfer.images.test_image_transfer import build_image

SPEC = ServiceSpec("shop_x", TaskSpec(ContainerSpec("unused")), confinement=Confinement("shop"))
PLAIN = Workload(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n"), "here", SPEC)
BLOG = f"blog-app{os.getpid()}"
INTERNAL = (f"swarm.invalid/app{os.getpid()}:1", f"127.0.0.1:1/images:{os.getpid()}")


async def authorize(task_id: TaskId, names: tuple[str, ...]) -> None:
    if refusal := find_local_image_refusal(make_store(), ["shop"], "x", names):
        raise ExecutorError(refusal)


CONFINED = ConfinedWorkload(**asdict(PLAIN, recurse=False), authorize_image=authorize)


@pytest.fixture
def engine() -> Engine:
    return Engine(os.environ)


@pytest.fixture
def blog_id(engine: Engine) -> Iterator[str]:
    """The ID of a local image of the stack blog, which also has the names that a transfer gives it."""
    id = build_image(engine, BLOG, os.urandom(16))
    for name in INTERNAL:
        engine.api.tag(id, *name.rsplit(":", 1))
    yield id
    engine.api.remove_image(id, force=True)


@pytest.mark.needs("engine")
async def test_local_image_of_another_stack_is_refused_by_every_reference(engine: Engine, blog_id: str) -> None:
    digits = blog_id.removeprefix("sha256:")
    for image in (BLOG, f"docker.io/library/{BLOG}:latest", blog_id, digits, digits[:8], blog_id[:20], *INTERNAL):
        with pytest.raises(ExecutorError, match="belongs to the stack blog"):
            await check_image(engine, CONFINED, image)
        await check_image(engine, evolve(PLAIN, spec=evolve(SPEC, confinement=None)), image)


@pytest.mark.needs("engine")
async def test_old_build_without_a_name_is_refused(engine: Engine, blog_id: str) -> None:
    await engine.call(lambda api: api.remove_image(BLOG))
    with pytest.raises(ExecutorError, match="has no name"):
        await check_image(engine, CONFINED, blog_id)


@pytest.mark.needs("engine")
async def test_neutral_and_missing_images_pass(engine: Engine, busybox_image: str) -> None:
    await check_image(engine, CONFINED, busybox_image)
    await check_image(engine, CONFINED, "blog-missing")
    with pytest.raises(ExecutorError, match="no manager is available"):
        await check_image(engine, PLAIN, busybox_image)


@pytest.mark.needs("engine")
async def test_tag_of_a_local_image_is_never_pulled(engine: Engine, blog_id: str) -> None:
    async with trio.open_nursery() as nursery:
        assert (
            await ImagePuller(engine).pull(INTERNAL[1], "", nursery) is None
        )  # a pull would fail: nothing listens there


@pytest.mark.parametrize("identity", [None, {"Pull": [{"Repository": "127.0.0.1/images"}]}])
async def test_tag_of_an_image_loaded_into_the_containerd_store_is_never_pulled(identity: object) -> None:
    async def find(kind: str, name: str) -> dict[str, Any]:
        return {"Id": "sha256:id", "RepoDigests": ["shop/api@sha256:id"], "Identity": identity}

    engine = cast(Engine, SimpleNamespace(find=find))  # has no method that could pull
    async with trio.open_nursery() as nursery:
        assert await ImagePuller(engine).pull("shop/api", "", nursery) is None


@pytest.mark.parametrize(
    ("digest", "is_in_registry", "is_permitted"),
    [("sha256:manifest", False, True), ("sha256:id", True, True), ("sha256:id", False, False)],
    ids=["pulled", "pulled into the containerd store", "built in the containerd store"],
)
async def test_stack_does_not_block_the_registry_image_of_its_name(
    digest: str, is_in_registry: bool, is_permitted: bool
) -> None:
    async def find(kind: str, name: str) -> dict[str, Any]:
        return {"Id": "sha256:id", "RepoTags": ["nginx:latest"], "RepoDigests": [f"nginx@{digest}"]}

    async def call(function: object, **options: bool) -> None:
        if not is_in_registry:
            raise EngineRefused("manifest unknown", 404)

    engine = cast(Engine, SimpleNamespace(find=find, call=call))
    if is_permitted:
        await check_image(engine, CONFINED, "nginx")
    else:
        with pytest.raises(ExecutorError, match="belongs to the stack nginx"):
            await check_image(engine, CONFINED, "nginx")
