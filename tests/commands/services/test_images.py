"""Which image a service is written with."""

from __future__ import annotations

import base64
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingUnixStreamServer
from typing import Any, ClassVar

import pytest

from swarm.commands.common.context import Context
from swarm.commands.services.image_digests import resolved, with_credentials, with_digest
from swarm.executors.base import ExecutorError
from swarm.executors.docker import image_pulls
from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec, TaskSpec
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.images import ImageOrigin, OfferProgress


@pytest.fixture(autouse=True)
def no_engine(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/engine.sock")


def test_a_name_that_nobody_can_look_up_stays_and_is_told(capsys: pytest.CaptureFixture[str]) -> None:
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("app:latest")))
    assert with_digest(spec, set()) is spec
    said = capsys.readouterr().err
    assert "no registry resolved app:latest" in said and "no such socket" in said


@pytest.mark.parametrize(
    "runtime", [ProcessSpec(("sleep",)), ContainerSpec(f"app:1@sha256:{'0' * 64}"), ContainerSpec("no image")]
)
def test_nobody_is_asked_for_what_has_no_name_to_look_up(
    runtime: ProcessSpec | ContainerSpec, capsys: pytest.CaptureFixture[str]
) -> None:
    spec = ServiceSpec("web", TaskSpec(runtime))
    assert with_digest(spec, set()) is spec
    assert capsys.readouterr().err == ""


class Node(Context):
    """A node whose engine has images of these origins."""

    origins: ClassVar[dict[str, ImageOrigin]] = {}

    def ask_quietly(self, request: Any, timeout_s: float) -> Any:
        if request.image not in self.origins:
            raise SwarmError(ErrorCode.NOT_FOUND, f"this machine's engine has no image {request.image}")
        return self.origins[request.image]

    def stream(self, request: Any, timeout_s: float | None = None, idle: Any = None) -> Iterator[Any]:
        yield OfferProgress("reading")
        yield OfferProgress("", HERE, 10)


HERE, REGISTRY = "sha256:" + "a" * 64, "sha256:" + "b" * 64


@pytest.mark.parametrize(
    ("origin", "in_registry", "source", "digest"),
    [
        (ImageOrigin(True), REGISTRY, "", HERE),  # a stranger's image of the same name
        (ImageOrigin(True), REGISTRY, "registry", REGISTRY),
        (ImageOrigin(False, (REGISTRY,)), REGISTRY, "", REGISTRY),
        (ImageOrigin(False, (REGISTRY,)), REGISTRY, "here", HERE),
        (None, REGISTRY, "", REGISTRY),
        (ImageOrigin(None, (REGISTRY,)), REGISTRY, "", REGISTRY),
        (ImageOrigin(None, (HERE,)), "", "", HERE),
        (ImageOrigin(None, (HERE,)), REGISTRY, "", "another one of that name"),
        (ImageOrigin(None, (HERE,)), REGISTRY, "here", HERE),
        (None, REGISTRY, "here", "has no image app"),
        (None, REGISTRY, "there", "auto, here, registry"),
    ],
)
def test_a_name_means_what_was_built_here_or_else_the_registrys(
    origin: ImageOrigin | None,
    in_registry: str,
    source: str,
    digest: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def image_of_now(image: str, *_: object) -> str:
        if not in_registry:
            raise ExecutorError("not found")
        return f"{image}:latest@{in_registry}"

    monkeypatch.setattr(image_pulls, "image_of_now", image_of_now)
    monkeypatch.setattr(Node, "origins", {} if origin is None else {"app": origin})
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("app")))
    try:
        runtime = resolved(Node(""), spec, set(), source).task.runtime
    except SystemExit:
        assert digest in capsys.readouterr().err
        return
    assert isinstance(runtime, ContainerSpec) and runtime.image == f"app:latest@{digest}"


@pytest.fixture
def waiting_engine(tmp_path: Path) -> Iterator[list[str]]:
    """An engine that answers for itself and waits for every registry; the images that it was asked for."""
    asked: list[str] = []
    end = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if "/distribution/" in self.path:
                asked.append(self.path.partition("/distribution/")[2].removesuffix("/json"))
                end.wait(20)
                return
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b'{"ApiVersion": "1.41"}')

        def address_string(self) -> str:
            return "a client"

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingUnixStreamServer(f"{tmp_path}/engine.sock", Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        yield asked
        end.set()
        server.shutdown()
        thread.join()


def test_a_registry_that_is_silent_is_waited_for_once_and_named_instead_of_the_engine(
    waiting_engine: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(image_pulls, "REGISTRY_TIMEOUT_S", 0.2)
    silent: set[str] = set()
    for image in ("app:1", "shop/app:2", "registry.example:5000/app:3"):
        spec = ServiceSpec("web", TaskSpec(ContainerSpec(image)))
        assert with_digest(spec, silent) is spec
    assert waiting_engine == ["app:1", "registry.example:5000/app:3"]
    said = capsys.readouterr().err
    assert said.count("registry does not answer within 0.2 s") == 2
    assert "Docker Engine" not in said


def test_nodes_get_the_credentials_of_this_machine_for_the_registry_of_the_image(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    login = base64.b64encode(b"me:hush").decode()
    (tmp_path / "config.json").write_text(json.dumps({"auths": {"registry.example:5000": {"auth": login}}}))
    found = {}
    for image in ("registry.example:5000/app:1", "app:1"):
        runtime = with_credentials(ServiceSpec("web", TaskSpec(ContainerSpec(image)))).task.runtime
        assert isinstance(runtime, ContainerSpec)
        found[image] = runtime.registry_auth
    assert json.loads(base64.urlsafe_b64decode(found["registry.example:5000/app:1"]))["password"] == "hush"
    assert found["app:1"] == ""
    assert capsys.readouterr().err == ""
