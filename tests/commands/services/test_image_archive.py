"""Tests what a workstation reads from a real engine, with each of its image stores."""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.commands.common.context import Context
from swarm.commands.services import image_upload
from swarm.commands.services.image_archive import export_images, find_tag_age_s
from swarm.commands.services.image_upload import require_local_image, share_exports, upload_image
from swarm.model.specs import NodeDescription, Placement, Platform
from swarm.ports.network.free_ports import free_port
from swarm.transfer import messages as transfer
from swarm.transfer.client import TransferProcess
from swarm.wire.messages.image_uploads import UploadImage, UploadTicket
from tests.lab import chosen_engine
from tests.lab.engines import Machine, create_lan
from tests.lab.host import run
from tests.transfer.outcomes import expect_success
from tests.wire.certs import TestCluster

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]
OCI = "application/vnd.oci.image"


def probe_containerd_store() -> str:
    major = int(run(*chosen_engine.build_command(), "--version").split()[2].partition(".")[0])
    return "" if major >= 26 else "the containerd store needs Docker Engine 26"


@pytest.fixture(
    scope="module",
    params=["legacy", pytest.param("containerd", marks=pytest.mark.needs("own-engine", probe=probe_containerd_store))],
)
def machine(request: pytest.FixtureRequest) -> Iterator[Machine]:
    with create_lan(1) as (_, (machine,)), pytest.MonkeyPatch.context() as patch:
        machine.start(has_containerd_store=request.param == "containerd")
        assert ("io.containerd.snapshotter" in machine.docker("info")) == (request.param == "containerd")
        patch.setenv("DOCKER_HOST", machine.engine.address)
        yield machine


def pack(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for path, data in files.items():
            member = tarfile.TarInfo(path)
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
    return buffer.getvalue()


def load(machine: Machine, name: str, architectures: str = "amd64") -> None:
    """Load an image whose label is its name. Its only layer depends on the architecture. The legacy store takes the first."""
    files: dict[str, bytes] = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def add(kind: str, content: Any) -> dict[str, Any]:
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        digest = hashlib.sha256(data).hexdigest()
        files[f"blobs/sha256/{digest}"] = data
        return {"mediaType": f"{OCI}.{kind}", "digest": f"sha256:{digest}", "size": len(data)}

    def add_document(kind: str, **fields: Any) -> dict[str, Any]:
        return add(f"{kind}.v1+json", {"schemaVersion": 2, "mediaType": f"{OCI}.{kind}.v1+json", **fields})

    manifests = []
    for architecture in architectures.split():
        layer, platform = add("layer.v1.tar", pack({architecture: b""})), {"architecture": architecture, "os": "linux"}
        rootfs = {"type": "layers", "diff_ids": [layer["digest"]]}
        config = add("config.v1+json", {**platform, "config": {"Labels": {"name": name}}, "rootfs": rootfs})
        manifests.append({**add_document("manifest", config=config, layers=[layer]), "platform": platform})
        paths = [f"blobs/{blob['digest'].replace(':', '/')}" for blob in (config, layer)]
        entry = {"Config": paths[0], "Layers": paths[1:], "RepoTags": [f"{name}:latest"]}
        files.setdefault("manifest.json", json.dumps([entry]).encode())
    index = add_document("index", manifests=manifests)
    index["annotations"] = {"io.containerd.image.name": f"docker.io/library/{name}:latest"}
    files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [index]}).encode()
    (machine.directory / "image.tar").write_bytes(pack(files))
    machine.docker("load", "--input", f"{machine.directory}/image.tar")


@pytest.fixture
def uploads(monkeypatch: pytest.MonkeyPatch) -> dict[str, tuple[UploadImage, Any]]:
    """Replace a cluster of two arm64 nodes and one amd64 node. Return each upload's request and configuration by name."""
    received: dict[str, tuple[UploadImage, Any]] = {}
    descriptions = [NodeDescription(platform=Platform(it, "linux"), executors=("docker",)) for it in ("arm64", "amd64")]
    nodes = [SimpleNamespace(node=SimpleNamespace(description=it)) for it in (descriptions[0], *descriptions)]

    class Client(image_upload.LocalClient):
        def stream(self, request: Any, **_: Any) -> Iterator[Any]:
            self.request = request
            yield UploadTicket("upload", request.layers)

        def ask(self, request: Any, **_: Any) -> Any:
            if config := getattr(request, "config", b""):
                received[self.request.name] = self.request, json.loads(config)

    monkeypatch.setattr(image_upload, "LocalClient", Client)
    monkeypatch.setattr(Context, "ask_or_raise", lambda *_: nodes)
    return received


def test_images_with_the_same_layers_share_an_export(
    machine: Machine, uploads: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    names, context, exports = ("shop-web", "shop-worker", "shop-job"), Context("context:far"), list[object]()
    monkeypatch.setattr(image_upload, "export_images", lambda images: exports.append(images) or export_images(images))
    for name in names:
        load(machine, name)
    with share_exports(context, (*names, "shop-missing")):
        for name in names:
            upload_image(context, require_local_image(name))
    assert len(exports) == 1
    assert [uploads[f"{name}:latest"][1]["config"]["Labels"]["name"] for name in names] == [*names]


@pytest.mark.parametrize(("chosen", "expected"), [((), "arm64"), ((Platform("amd64", "linux"),), "amd64")])
def test_variant_for_the_nodes_is_uploaded(
    machine: Machine, uploads: dict[str, Any], chosen: tuple[Platform, ...], expected: str
) -> None:
    load(machine, "shop-both", "amd64 arm64")
    image = evolve(require_local_image("shop-both"), placement=Placement(platforms=chosen))
    upload_image(Context("context:far"), image)
    request, config = uploads["shop-both:latest"]
    assert request.platform.architecture == config["architecture"] == (expected if image.has_manifest_id else "amd64")
    assert [*request.layers] == config["rootfs"]["diff_ids"]


def read_clock(machine: Machine) -> float:
    return datetime.fromisoformat(json.loads(machine.docker("info", "--format={{json .SystemTime}}"))).timestamp()


def test_load_and_repeated_tag_renew_an_image(machine: Machine) -> None:
    for rename in (lambda: load(machine, "shop-old"), lambda: machine.docker("tag", "shop-old", "shop-old")) * 2:
        before = read_clock(machine)
        rename()
        age_s = find_tag_age_s(require_local_image("shop-old"))
        assert age_s is not None and 0 <= age_s <= read_clock(machine) - before


@pytest.fixture
def on_machine(machine: Machine) -> Iterator[None]:
    """Run the test in the machine's network, where the engine reaches the loopback registry."""
    with machine.space.entered():
        yield


@pytest.mark.usefixtures("on_machine")
async def test_node_does_not_count_its_own_tags(machine: Machine, tmp_path: Path) -> None:
    cluster, node = TestCluster(), TransferProcess(f"{machine.directory}/docker.sock", tmp_path, free_port())

    async def find_tag_time() -> tuple[float, float]:
        """Return the bounds of the time that the node reports."""
        before, found = read_clock(machine), expect_success(await node.ask(transfer.GetImageProvenance("shop-node")))
        assert found.tag_age_s is not None
        return before - found.tag_age_s, read_clock(machine) - found.tag_age_s

    load(machine, "shop-node")
    machine.docker("tag", "shop-node", "shop-node:2")
    tagged_by = read_clock(machine)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.run, cluster.credentials("a" * 25), cluster.id, started := trio.Event())
        await started.wait()
        expect_success(await node.ask(transfer.ShareImage("shop-node")))
        assert (await find_tag_time())[0] <= tagged_by
        shared_by = read_clock(machine)
        machine.docker("tag", "shop-node:2", "shop-node")
        assert (await find_tag_time())[1] >= shared_by
        nursery.cancel_scope.cancel()
