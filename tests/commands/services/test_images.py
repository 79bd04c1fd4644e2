"""Tests how a service's image is resolved before the service is stored."""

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
from swarm.commands.services.image_digests import add_registry_credentials, pin_registry_digest, resolve_image
from swarm.executors.base import ExecutorError
from swarm.executors.docker import image_pulls
from swarm.model.specs import ContainerSpec, ImagePlatforms, Platform, ProcessSpec, ServiceSpec, TaskSpec
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.images import ImageOrigin, InspectRegistryImage, LookUpImage, OfferProgress, ResolveImage


@pytest.fixture(autouse=True)
def no_engine(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/engine.sock")


def test_unresolvable_image_is_kept_with_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("app:latest")))
    assert pin_registry_digest(spec, set()) is spec
    said = capsys.readouterr().err
    assert "no registry resolved app:latest" in said and "no such socket" in said


@pytest.mark.parametrize(
    "runtime", [ProcessSpec(("sleep",)), ContainerSpec(f"app:1@sha256:{'0' * 64}"), ContainerSpec("no image")]
)
def test_no_lookup_for_process_pinned_image_or_invalid_name(
    runtime: ProcessSpec | ContainerSpec, capsys: pytest.CaptureFixture[str]
) -> None:
    spec = ServiceSpec("web", TaskSpec(runtime))
    assert pin_registry_digest(spec, set()) is spec
    assert capsys.readouterr().err == ""


class Node(Context):
    """A fake node whose engine has the images in `origins`."""

    origins: ClassVar[dict[str, ImageOrigin]] = {}
    pushed: ClassVar[dict[str, str]] = {}

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        if isinstance(request, LookUpImage):
            return self.pushed.get(request.image, "")
        if isinstance(request, InspectRegistryImage):
            raise SwarmError(ErrorCode.NOT_FOUND, "the cluster has no credentials for this registry")
        if request.image not in self.origins:
            raise SwarmError(ErrorCode.NOT_FOUND, f"this machine's engine has no image {request.image}")
        return self.origins[request.image]

    def stream(self, request: Any, timeout_s: float | None = None, idle: Any = None) -> Iterator[Any]:
        yield OfferProgress("reading")
        yield OfferProgress("", HERE, 10)


HERE, REGISTRY = "sha256:" + "a" * 64, "sha256:" + "b" * 64
EARLIER = "sha256:" + "c" * 64


@pytest.mark.parametrize(
    ("origin", "in_registry", "source", "digest"),
    [
        (ImageOrigin(True), REGISTRY, "", HERE),  # an unrelated image with the same name
        (ImageOrigin(True), REGISTRY, "registry", REGISTRY),
        (ImageOrigin(False, (REGISTRY,)), REGISTRY, "", REGISTRY),
        (ImageOrigin(False, (REGISTRY,)), REGISTRY, "here", HERE),
        (None, REGISTRY, "", REGISTRY),
        (ImageOrigin(None, (REGISTRY,)), REGISTRY, "", REGISTRY),
        (ImageOrigin(None, (EARLIER,)), REGISTRY, "", REGISTRY),  # pulled before the registry's tag moved
        (ImageOrigin(None, (HERE,)), "", "", HERE),
        (ImageOrigin(None, (HERE,)), REGISTRY, "", "a different image with that name"),
        (ImageOrigin(None, (HERE,)), REGISTRY, "here", HERE),
        (None, REGISTRY, "here", "has no image app"),
        (None, REGISTRY, "there", "auto, here, registry"),
    ],
)
def test_image_name_resolves_to_local_build_before_registry(
    origin: ImageOrigin | None,
    in_registry: str,
    source: str,
    digest: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def resolve_in_registry(image: str, *_: object) -> ImagePlatforms:
        if not in_registry or image.endswith(HERE):
            raise ExecutorError("not found")
        return ImagePlatforms(in_registry)

    monkeypatch.setattr(image_pulls, "inspect_registry_image", resolve_in_registry)
    monkeypatch.setattr(Node, "origins", {} if origin is None else {"app": origin})
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("app")))
    try:
        runtime = resolve_image(Node(""), spec, set(), source).task.runtime
    except SystemExit:
        assert digest in capsys.readouterr().err
        return
    assert isinstance(runtime, ContainerSpec) and runtime.image == f"app:latest@{digest}"


RATE_LIMIT = "toomanyrequests: You have reached your pull rate limit"
DENIAL = "errors:\ndenied: requested access to the resource is denied\nunauthorized: authentication required"
OFFLINE = "dial tcp: lookup registry.example: no such host"


@pytest.mark.parametrize(
    ("image", "error", "cluster_error", "is_used"),
    [
        ("nginx", ExecutorError(RATE_LIMIT), "", False),
        ("nginx", ExecutorError(OFFLINE), "", False),
        ("nginx", image_pulls.RegistryTimeout("no answer"), "", False),
        ("nginx", ExecutorError("unauthorized: incorrect username or password"), "", False),
        ("registry.example/app", ExecutorError(DENIAL), "", False),  # the login may have expired
        ("registry.example/app", ExecutorError("manifest unknown"), "", True),
        ("registry.example/app", ExecutorError(DENIAL), "manifest unknown", True),
        ("acme/app", ExecutorError(DENIAL), "", True),  # Docker Hub's answer for an unknown repository
        ("acme/app", ExecutorError(DENIAL), RATE_LIMIT, False),
        ("shop-web", ExecutorError(OFFLINE), "", True),
        ("shop-express", ExecutorError(RATE_LIMIT), "", False),  # like mongo-express in the stack `mongo`
        ("nginx", ExecutorError("error parsing HTTP 404 response body: 404 page not found"), "", False),
        ("shop/server", ExecutorError(OFFLINE), "", False),  # like grafana/grafana in the stack `grafana`
    ],
)
def test_failed_lookup_does_not_turn_an_old_pull_into_a_local_build(
    image, error, cluster_error, is_used, monkeypatch, capsys
) -> None:
    def refuse(*_: object) -> None:
        raise error

    def answer(node: Node, request: object, timeout_s: float, ask: Any = Node.ask_or_raise) -> object:
        if cluster_error and isinstance(request, InspectRegistryImage):
            raise SwarmError(ErrorCode.UNAVAILABLE, cluster_error)
        return ask(node, request, timeout_s)

    monkeypatch.setattr(image_pulls, "inspect_registry_image", refuse)
    monkeypatch.setattr(Node, "ask_or_raise", answer)
    monkeypatch.setattr(Node, "origins", {image: ImageOrigin(None, (HERE,))})
    spec, failures = ServiceSpec("shop_web", TaskSpec(ContainerSpec(image))), []
    resolved = resolve_image(Node(""), spec, set(), on_note=failures.append)
    assert resolved.task.runtime == ContainerSpec(f"{image}:latest@{HERE}" if is_used else image)
    assert bool(failures) == ("is not used" in capsys.readouterr().err) == (not is_used)


@pytest.mark.parametrize("evidence", ["build section", "earlier push"])
def test_new_build_is_deployed_while_the_registry_is_unreachable(evidence, monkeypatch) -> None:
    monkeypatch.setattr(Node, "origins", {"app": ImageOrigin(None, (HERE,))})
    monkeypatch.setattr(Node, "pushed", {"app": EARLIER} if evidence == "earlier push" else {})
    options = {"has_build_section": True} if evidence == "build section" else {}
    resolved = resolve_image(Node(""), ServiceSpec("shop_web", TaskSpec(ContainerSpec("app"))), {""}, **options)
    assert resolved.task.runtime == ContainerSpec(f"app:latest@{HERE}")


@pytest.mark.parametrize("image", ["acme/app", "registry.example/app"])
def test_build_section_does_not_prove_a_build_of_a_name_that_can_be_pushed(image, monkeypatch, capsys) -> None:
    monkeypatch.setattr(Node, "origins", {image: ImageOrigin(None, (HERE,))})
    spec = ServiceSpec("shop_web", TaskSpec(ContainerSpec(image)))
    assert resolve_image(Node(""), spec, {"", "registry.example"}, has_build_section=True) is spec
    assert "--build" in capsys.readouterr().err


def test_denial_after_a_failed_credential_helper_does_not_prove_a_build(monkeypatch) -> None:
    def deny(*_: object, **__: object) -> None:
        raise ExecutorError(DENIAL)

    monkeypatch.setattr(image_pulls, "_load_node_credentials", lambda _: ({}, "the keychain is locked"))
    monkeypatch.setattr(image_pulls.Engine, "ask", deny)
    monkeypatch.setattr(Node, "origins", {"acme/app": ImageOrigin(None, (HERE,))})
    spec, failures = ServiceSpec("web", TaskSpec(ContainerSpec("acme/app"))), []
    assert resolve_image(Node(""), spec, set(), on_note=failures.append) is spec
    assert "the keychain is locked" in failures[0]


def test_failed_lookup_of_the_local_digest_is_not_reported_as_another_image(monkeypatch, capsys) -> None:
    def resolve_only_the_tag(image: str, *_: object) -> ImagePlatforms:
        if "@" in image:
            raise ExecutorError(RATE_LIMIT)
        return ImagePlatforms(REGISTRY)

    monkeypatch.setattr(image_pulls, "inspect_registry_image", resolve_only_the_tag)
    monkeypatch.setattr(Node, "origins", {"app": ImageOrigin(None, (EARLIER,))})
    with pytest.raises(SystemExit):
        resolve_image(Node(""), ServiceSpec("web", TaskSpec(ContainerSpec("app"))), set())
    assert RATE_LIMIT in capsys.readouterr().err


def test_slow_engine_does_not_let_the_registry_replace_a_local_build(monkeypatch, capsys) -> None:
    def time_out(*_: object) -> None:
        raise SwarmError(ErrorCode.TIMEOUT, "no reply")

    monkeypatch.setattr(image_pulls, "inspect_registry_image", lambda *_: ImagePlatforms(REGISTRY))
    monkeypatch.setattr(Node, "ask_or_raise", time_out)
    with pytest.raises(SystemExit):
        resolve_image(Node(""), ServiceSpec("web", TaskSpec(ContainerSpec("app"))), set())
    assert "cannot tell whether image app was built here" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("image", "in_registry", "digest"),
    [
        ("shop/api", REGISTRY, HERE),  # on Docker Hub, this name belongs to a stranger
        ("shop-api", "", HERE),
        ("nginx", REGISTRY, REGISTRY),
        ("myapp", "", HERE),
        ("registry.example/shop-api", REGISTRY, REGISTRY),
        ("registry.example/shop-api", "", ""),  # an old upload must not stand in for an unreachable registry
    ],
)
def test_name_without_local_build_resolves_to_pushed_image(
    image: str, in_registry: str, digest: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def resolve_in_registry(image: str, *_: object) -> ImagePlatforms:
        if not in_registry:
            raise ExecutorError("not found")
        return ImagePlatforms(in_registry)

    monkeypatch.setattr(image_pulls, "inspect_registry_image", resolve_in_registry)
    monkeypatch.setattr(Node, "pushed", {image: HERE})
    runtime = resolve_image(Node(""), ServiceSpec("shop_api", TaskSpec(ContainerSpec(image))), set()).task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.image.partition("@")[2] == digest


ARM_IMAGE = ImagePlatforms(REGISTRY, (Platform("arm64", "linux"),))


@pytest.mark.parametrize(
    ("image", "expected"), [("app", ARM_IMAGE), (f"ghcr.io/app@{REGISTRY}", ARM_IMAGE), (f"app@{REGISTRY}", None)]
)
def test_platforms_of_the_registry_are_recorded(
    image: str, expected: ImagePlatforms | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(image_pulls, "inspect_registry_image", lambda *_: ARM_IMAGE)
    spec = resolve_image(Node(""), ServiceSpec("web", TaskSpec(ContainerSpec(image))), set())
    assert (spec.image_platforms, spec.task.placement.platforms) == (expected, ())


@pytest.mark.parametrize("is_older_daemon", [False, True])
def test_image_is_resolved_with_the_clusters_login(is_older_daemon: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    def answer(_: Node, request: InspectRegistryImage | ResolveImage, timeout_s: float) -> object:
        if isinstance(request, ResolveImage):
            return REGISTRY
        if is_older_daemon:
            raise SwarmError(ErrorCode.INVALID, "unknown message")
        return ARM_IMAGE

    monkeypatch.setattr(Node, "ask_or_raise", answer)
    spec = pin_registry_digest(ServiceSpec("web", TaskSpec(ContainerSpec("ghcr.io/app"))), set(), Node(""))
    assert spec.task.runtime == ContainerSpec(f"ghcr.io/app:latest@{REGISTRY}")
    assert spec.image_platforms == (None if is_older_daemon else ARM_IMAGE)


@pytest.mark.parametrize("local_digest", [REGISTRY, EARLIER])
def test_pulled_private_image_is_recognized_with_the_clusters_login(
    local_digest: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def answer(_: Node, request: object, timeout_s: float) -> object:
        return ARM_IMAGE if isinstance(request, InspectRegistryImage) else ImageOrigin(None, (local_digest,))

    monkeypatch.setattr(Node, "ask_or_raise", answer)
    spec = resolve_image(Node(""), ServiceSpec("web", TaskSpec(ContainerSpec("acme/app"))), set())
    assert spec.task.runtime == ContainerSpec(f"acme/app:latest@{REGISTRY}")


@pytest.fixture
def waiting_engine(tmp_path: Path) -> Iterator[list[str]]:
    """Serve a fake engine that responds itself but hangs on every registry lookup. Yield the list of requested images."""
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


def test_unresponsive_registry_times_out_once_and_engine_is_not_blamed(
    waiting_engine: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(image_pulls, "REGISTRY_TIMEOUT_S", 0.2)
    silent: set[str] = set()
    for image in ("app:1", "shop/app:2", "registry.example:5000/app:3"):
        spec = ServiceSpec("web", TaskSpec(ContainerSpec(image)))
        assert pin_registry_digest(spec, silent) is spec
    assert waiting_engine == ["app:1", "registry.example:5000/app:3"]
    said = capsys.readouterr().err
    assert said.count("registry did not respond within 0.2 s") == 2
    assert "Docker Engine" not in said


def test_local_credentials_are_sent_only_for_the_images_registry(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    login = base64.b64encode(b"me:hush").decode()
    (tmp_path / "config.json").write_text(json.dumps({"auths": {"registry.example:5000": {"auth": login}}}))
    found = {}
    for image in ("registry.example:5000/app:1", "app:1"):
        runtime = add_registry_credentials(ServiceSpec("web", TaskSpec(ContainerSpec(image)))).task.runtime
        assert isinstance(runtime, ContainerSpec)
        found[image] = runtime.registry_auth
    assert json.loads(base64.urlsafe_b64decode(found["registry.example:5000/app:1"]))["password"] == "hush"
    assert found["app:1"] == ""
    assert capsys.readouterr().err == ""
