"""Tests which image a command uses from a login, and how it reads the archives of `docker save`."""

from __future__ import annotations

import gzip
import io
import json
import sys
import tarfile
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import evolve

from swarm.actors.images.uploads import UPLOAD_IDLE_TIMEOUT_S
from swarm.commands.common.context import Context
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.stack import Stack, read_stack
from swarm.commands.services import image_archive as archive
from swarm.commands.services import image_upload as upload
from swarm.commands.services.image_archive import ImageArchive, LocalImage
from swarm.commands.services.image_digests import PLANNED_DIGEST, get_container
from swarm.commands.services.spec import build_updated_spec
from swarm.commands.stacks import images as stack_images
from swarm.commands.stacks.images import ResolveImagePolicy, pin_images
from swarm.executors.base import ExecutorError
from swarm.executors.docker import image_pulls
from swarm.model.image import UPLOAD_CHUNK_BYTES_MAX
from swarm.model.specs import ContainerSpec, ImagePlatforms, Platform, ServiceSpec, TaskSpec
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.image_uploads import UploadTicket
from swarm.wire.messages.images import ImageOrigin

BUILT, REGISTRY, PUSHED = (f"sha256:{digit * 64}" for digit in "abc")
IMAGE = LocalImage("", "sha256:id", (), Platform(), ImageOrigin(is_built=True))
EXPORTED = SimpleNamespace(config=b"config", config_digest="sha256:config", layers=(), platform=Platform())
TWO_SERVICES = "services: {web: {build: ., image: r.example/shop}, worker: {image: 'r.example/shop:latest'}}"


class Login(Context):
    """A login to a cluster that has a pushed image of every name."""

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        return PUSHED


@pytest.fixture
def uploaded(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Replace the engine, the registry and the transfer. Return the names of the images that get uploaded."""
    names: list[str] = []

    def upload_image(_: Context, image: LocalImage) -> str:
        if "shop" not in image.name:
            raise SwarmError(ErrorCode.DENIED, "the name belongs to none of their stacks")
        names.append(image.name)
        return BUILT

    for module in (archive, upload):
        monkeypatch.setattr(module, "find_local_image", lambda name: evolve(IMAGE, name=name))
    monkeypatch.setattr(upload, "upload_image", upload_image)
    monkeypatch.setattr(upload, "check_upload", lambda *_: "")
    monkeypatch.setattr(
        image_pulls, "inspect_registry_image", lambda *_: ImagePlatforms(REGISTRY, (Platform("arm64", "linux"),))
    )
    return names


def list_digests(text: str, resolve: ResolveImagePolicy, *, build: bool, plan: bool = False) -> list[str]:
    stack = read_shop(text)
    pinned = pin_images(Login("context:test"), stack, [], resolve=resolve, with_auth=False, build=build, plan=plan)
    return [get_container(spec).image.partition("@")[2] for spec in pinned.services]


@pytest.mark.parametrize("resolve", ResolveImagePolicy)
def test_fresh_build_wins_over_the_registry_and_is_uploaded_once(
    resolve: ResolveImagePolicy, uploaded: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    pushed_before = evolve(IMAGE, name="r.example/shop", origin=ImageOrigin(False, (REGISTRY,)))
    monkeypatch.setattr(upload, "find_local_image", lambda _: pushed_before)
    assert list_digests(TWO_SERVICES, resolve, build=True) == [BUILT, BUILT]
    assert uploaded == ["r.example/shop"]


@pytest.mark.parametrize("build", [True, False])
def test_plan_uploads_nothing_and_shows_a_new_build_as_a_change(build: bool, uploaded: list[str]) -> None:
    assert list_digests(TWO_SERVICES, ResolveImagePolicy.ALWAYS, build=build, plan=True) == [PLANNED_DIGEST] * 2
    assert not uploaded


@pytest.mark.usefixtures("uploaded")
def test_machine_without_the_build_deploys_the_pushed_image(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "find_local_image", lambda _: None)
    assert list_digests("services: {web: {build: .}}", ResolveImagePolicy.ALWAYS, build=False) == [PUSHED]


@pytest.mark.usefixtures("uploaded")
def test_plan_works_before_the_first_build(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    def refuse(*_: object) -> str:
        raise ExecutorError("not found")

    monkeypatch.setattr(archive, "find_local_image", lambda _: None)
    monkeypatch.setattr(image_pulls, "inspect_registry_image", refuse)
    monkeypatch.setattr(Login, "ask_or_raise", lambda *_: "")
    text = "services: {web: {build: .}}"
    assert list_digests(text, ResolveImagePolicy.ALWAYS, build=False, plan=True) == [PLANNED_DIGEST]
    assert "the deploy will fail unless" in capsys.readouterr().err
    with pytest.raises(SystemExit):
        list_digests(text, ResolveImagePolicy.ALWAYS, build=False)


@pytest.mark.usefixtures("uploaded")
def test_failed_lookup_does_not_fall_back_to_the_registry(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise SwarmError(ErrorCode.UNAVAILABLE, "no leader")

    monkeypatch.setattr(archive, "find_local_image", lambda _: None)
    monkeypatch.setattr(Login, "ask_or_raise", refuse)
    with pytest.raises(SystemExit):
        list_digests("services: {web: {image: shop/web}}", ResolveImagePolicy.ALWAYS, build=False)


@pytest.mark.usefixtures("uploaded")
def test_refused_name_is_a_warning_unless_it_was_just_built(capsys: pytest.CaptureFixture[str]) -> None:
    assert list_digests("services: {db: {image: redis}}", ResolveImagePolicy.ALWAYS, build=True) == [REGISTRY]
    assert "warning: this machine's image redis is not used" in capsys.readouterr().err
    with pytest.raises(SystemExit):
        list_digests("services: {db: {image: redis, build: .}}", ResolveImagePolicy.ALWAYS, build=True)


def test_service_login_is_removed_only_on_request() -> None:
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("app", registry_auth="e30=")))
    assert get_container(build_updated_spec(spec, {"with_registry_auth": False}, ())).registry_auth == ""
    assert get_container(build_updated_spec(spec, {"image": "app:2"}, ())).registry_auth == "e30="


def make_archive(layer: bytes) -> tarfile.TarFile:
    """Return an archive with an image of another platform, and one whose layer is behind a symbolic link."""
    files = {
        "manifest.json": json.dumps([{"Config": "other", "Layers": []}, {"Config": "config", "Layers": ["b/layer"]}]),
        "other": json.dumps({"rootfs": {}}),
        "config": json.dumps({"rootfs": {"diff_ids": [BUILT]}}),
    }
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for path, data in (*((path, text.encode()) for path, text in files.items()), ("a/layer", layer)):
            member = tarfile.TarInfo(path)
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
        link = tarfile.TarInfo("b/layer")
        link.type, link.linkname = tarfile.SYMTYPE, "../a/layer"
        tar.addfile(link)
    buffer.seek(0)
    return tarfile.open(fileobj=buffer)


@pytest.mark.parametrize("compress", [bytes, gzip.compress])
def test_layer_is_read_uncompressed_and_ends_with_a_short_chunk(compress: Any) -> None:
    data = b"x" * UPLOAD_CHUNK_BYTES_MAX
    with make_archive(compress(data)) as tar:
        assert [chunk for chunk, _ in ImageArchive(tar, [BUILT]).read_layer(BUILT)] == [data, b""]


def test_unusable_archive_is_reported() -> None:
    with make_archive(b"\x28\xb5\x2f\xfd") as tar:
        with pytest.raises(ExecutorError, match="zstd"):
            next(ImageArchive(tar, [BUILT]).read_layer(BUILT))
        with pytest.raises(ExecutorError, match="other layers"):
            ImageArchive(tar, [REGISTRY])


def test_image_of_the_containerd_store_is_identified_by_its_configuration(monkeypatch: pytest.MonkeyPatch) -> None:
    """In that store, an image's ID is the digest of an index, which changes with every build and which no node knows."""
    exports, requests = [], []

    def export_images(images):
        exports.append(images)
        return nullcontext({image.id: [EXPORTED] for image in images})

    def open_upload(client, request):
        if request.name == "foreign:latest":
            raise SwarmError(ErrorCode.DENIED, "the name belongs to none of their stacks")
        requests.append(request.image_id)
        yield UploadTicket("upload", ())

    monkeypatch.setattr(upload, "export_images", export_images)
    monkeypatch.setattr(upload, "_open_upload", open_upload)
    monkeypatch.setattr(upload, "LocalClient", lambda _: nullcontext(SimpleNamespace(ask=lambda *_, **__: BUILT)))
    image, context = evolve(IMAGE, name="shop-web", has_manifest_id=True), Login("context:test")
    upload.check_upload(context, image)
    assert upload.upload_image(context, image) == BUILT
    assert requests == [IMAGE.id, EXPORTED.config_digest] * 2
    assert len(exports) == 2, "each operation exports once"
    upload.check_upload(context, evolve(image, has_manifest_id=False))
    assert (requests[-1], len(exports)) == (IMAGE.id, 2)
    with pytest.raises(SwarmError, match="none of their stacks"):
        upload.upload_image(context, evolve(image, name="foreign"))
    assert len(exports) == 2, "a refused image is not exported"


@pytest.mark.parametrize(("export_s", "upload_count"), [(1, 1), (UPLOAD_IDLE_TIMEOUT_S, 2)])
def test_upload_is_reopened_after_a_long_export(
    export_s: float, upload_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    delays, opened_at = [], []

    def export_images(images):
        delays.append(export_s)
        return nullcontext({image.id: [EXPORTED] for image in images})

    def open_upload(client, request):
        opened_at.append(sum(delays))
        yield UploadTicket(str(len(opened_at) - 1))

    def ask(request, timeout_s):
        assert sum(delays) - opened_at[int(request.upload_id)] < UPLOAD_IDLE_TIMEOUT_S, "the upload was discarded"
        return BUILT

    monkeypatch.setattr(upload, "monotonic_seconds", lambda: sum(delays))
    monkeypatch.setattr(upload, "export_images", export_images)
    monkeypatch.setattr(upload, "_open_upload", open_upload)
    monkeypatch.setattr(upload, "LocalClient", lambda _: nullcontext(SimpleNamespace(ask=ask)))
    assert upload.upload_image(Login("context:test"), evolve(IMAGE, name="shop-web")) == BUILT
    assert (len(delays), len(opened_at)) == (1, upload_count)


@pytest.mark.parametrize("has_engine", [True, False])
def test_unreachable_engine_is_reported_before_an_earlier_build_is_used(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path, has_engine: bool
) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/missing.sock")
    monkeypatch.setattr(archive, "has_engine", lambda _: has_engine)
    assert list_digests("services: {web: {build: .}}", ResolveImagePolicy.ALWAYS, build=False) == [PUSHED]
    assert ("warning: this machine's images are not used" in capsys.readouterr().err) is has_engine


@pytest.mark.usefixtures("uploaded")
def test_every_service_of_a_registry_image_gets_its_platforms(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "find_local_image", lambda _: None)
    stack = read_shop("services: {a: {image: nginx}, b: {image: nginx}}")
    resolve = ResolveImagePolicy.ALWAYS
    pinned = pin_images(Login("context:test"), stack, [], resolve=resolve, with_auth=False, build=False, plan=False)
    expected = ImagePlatforms(REGISTRY, (Platform("arm64", "linux"),))
    assert [spec.image_platforms for spec in pinned.services] == [expected, expected]


def read_shop(text: str) -> Stack:
    return read_stack("shop", [ComposeFile("compose.yaml", text, "/")], {}, lambda *_: b"")


@pytest.mark.parametrize(
    ("version", "is_old", "header"),
    [
        ("1.25.5", True, {"version": "3.7"}),
        ("1.29.2", True, {}),
        ("v2.6.0", True, {}),
        ("2.26.1-4", False, {}),
        ("dev", False, {}),
    ],
)
def test_old_compose_is_told_the_default_image_names(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, version: str, is_old: bool, header: dict[str, str]
) -> None:
    script = f"""
        if [ "$1" = version ]; then echo {version}; exit; fi
        echo "$COMPOSE_COMPATIBILITY" >{tmp_path}/seen
        if [ "$5" = -f ]; then cat "$6" >>{tmp_path}/seen; fi
    """
    monkeypatch.setattr(stack_images, "_find_compose_command", lambda: ("/bin/sh", "-c", script, "compose"))
    stack = read_shop("services: {web.v2: {build: .}, api: {build: ., image: api}, db: {image: shop-db}}")
    (tmp_path / "compose.yaml").write_text(json.dumps({**header, "services": {}}))
    stack_images.build_images(stack, [f"{tmp_path}/compose.yaml"], {"COMPOSE_COMPATIBILITY": "true"})
    override = [json.dumps({**header, "services": {"web.v2": {"image": "shop-web.v2"}}})]
    assert (tmp_path / "seen").read_text().splitlines() == ["false", *(override if is_old else [])]


@pytest.mark.parametrize("setting", [None, "0"])
def test_build_omits_the_default_attestations_unless_the_user_decides(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, setting: str | None
) -> None:
    script = f"import os; open('{tmp_path}/seen', 'w').write(os.environ['BUILDX_NO_DEFAULT_ATTESTATIONS'])"
    monkeypatch.setattr(stack_images, "_find_compose_command", lambda: (sys.executable, "-c", script))
    stack_images.build_images(
        read_shop("services: {web: {image: web}}"),
        [],
        {} if setting is None else {"BUILDX_NO_DEFAULT_ATTESTATIONS": setting},
    )
    assert (tmp_path / "seen").read_text() == (setting or "1")
