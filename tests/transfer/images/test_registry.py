"""Tests the loopback registry: uploads, downloads and authentication."""

from __future__ import annotations

import base64
import hashlib
import json
import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio
import trio.testing

from swarm.http.client import fetch, read_body
from swarm.http.server import HttpServer
from swarm.http.values import Response, get_header
from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage.image_blobs import UPLOAD_IDLE_TIMEOUT_S, Blob, BlobStore
from swarm.transfer.engine import LoopbackRegistryLogin
from swarm.transfer.images.registry import CONCURRENT_UPLOADS_MAX, LoopbackRegistry

LOGIN = LoopbackRegistryLogin(5000, "password")
BASIC = ("Authorization", "Basic " + base64.b64encode(b"swarm:password").decode())
LAYER = b"layer" * 1000


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


class Client:
    """A registry client, standing in for an engine or another program on the host."""

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.blobs, self.pushed, self.nursery = BlobStore(folder), dict[str, str](), nursery
        self.before: dict[str, int] = {}

        async def get(digest: str) -> Blob | None:
            return self.blobs.find(digest)

        self.registry = LoopbackRegistry(self.blobs, LOGIN, SeededEntropy("0"), get, self.before.get, self.pushed)

    async def ask(
        self, method: str, path: str, body: bytes = b"", *headers: tuple[str, str], login: tuple[str, str] = BASIC
    ) -> tuple[Response, bytes]:
        ours, theirs = trio.testing.memory_stream_pair()
        self.nursery.start_soon(HttpServer(self.registry.handle_http).serve_connection, theirs)
        answer = await fetch(ours, method, path, (login, *headers), body)
        return answer, b"" if method == "HEAD" else await read_body(answer)

    async def push(self, data: bytes, digest: str) -> int:
        answer, _ = await self.ask("POST", "/v2/images/blobs/uploads/")
        place = get_header(answer.headers, "Location")
        await self.ask("PATCH", place, data)
        return (await self.ask("PUT", f"{place}?digest={digest}"))[0].status


@asynccontextmanager
async def open_client(folder: Path) -> AsyncGenerator[Client, None]:
    async with trio.open_nursery() as nursery:
        yield Client(folder, nursery)
        nursery.cancel_scope.cancel()


async def test_requests_without_correct_password_are_rejected(tmp_path: Path) -> None:
    async with open_client(tmp_path) as it:
        digest = it.blobs.add(LAYER).digest
        wrong = ("Authorization", "Basic " + base64.b64encode(b"swarm:passwort").decode())
        for login in (wrong, ("Authorization", ""), ("Authorization", "Bearer x"), ("Authorization", "Basic !")):
            for method, path in (
                ("GET", "/v2/"),
                ("GET", f"/v2/images/blobs/{digest}"),
                ("PUT", "/v2/images/manifests/x"),
                ("POST", "/v2/images/blobs/uploads/"),
            ):
                answer, text = await it.ask(method, path, login=login)
                assert answer.status == 401
                assert LAYER not in text
        assert not it.pushed


async def test_pushed_layer_is_stored_only_if_its_digest_matches(tmp_path: Path) -> None:
    async with open_client(tmp_path) as it:
        assert await it.push(LAYER, digest_of(LAYER)) == 201
        assert await it.push(LAYER, digest_of(b"another")) == 400
        assert it.blobs.find(digest_of(b"another")) is None
        assert os.listdir(tmp_path) == [digest_of(LAYER).partition(":")[2]]
        answer, body = await it.ask("GET", f"/v2/images/blobs/{digest_of(LAYER)}", b"", ("Range", "bytes=4990-"))
        assert (answer.status, body) == (206, LAYER[4990:])


async def test_pushed_manifest_is_recorded_under_its_tag(tmp_path: Path) -> None:
    async with open_client(tmp_path) as it:
        manifest = json.dumps({"schemaVersion": 2, "config": {}, "layers": []}).encode()
        assert (await it.ask("PUT", "/v2/images/manifests/x1", manifest))[0].status == 201
        assert it.pushed == {"x1": digest_of(manifest)}
        answer, body = await it.ask("GET", f"/v2/images/manifests/{digest_of(manifest)}")
        assert (get_header(answer.headers, "Content-Type"), body) == (
            "application/vnd.oci.image.manifest.v1+json",
            manifest,
        )


async def test_previously_pushed_layer_is_not_uploaded_again(tmp_path: Path) -> None:
    async with open_client(tmp_path) as it:
        path = f"/v2/images/blobs/{digest_of(LAYER)}"
        assert (await it.ask("HEAD", path))[0].status == 404
        it.before[digest_of(LAYER)] = len(LAYER)
        answer, _ = await it.ask("HEAD", path)
        assert (answer.status, get_header(answer.headers, "Content-Length")) == (200, str(len(LAYER)))
        mounted, _ = await it.ask("POST", f"/v2/images/blobs/uploads/?mount={digest_of(LAYER)}&from=other")
        assert mounted.status == 201


async def test_abandoned_uploads_expire_and_unblock_later_pushes(tmp_path: Path, autojump_clock: Any) -> None:
    """An engine that restarts during a push never resumes it. Fifty such uploads used to make every later push fail."""
    async with open_client(tmp_path) as it:
        for _ in range(CONCURRENT_UPLOADS_MAX):
            await it.ask("POST", "/v2/images/blobs/uploads/")
        answer, _ = await it.ask("POST", "/v2/images/blobs/uploads/")
        assert answer.status == 429
        await trio.sleep(UPLOAD_IDLE_TIMEOUT_S + 1)
        it.blobs.drop_unused_blobs(0)
        assert os.listdir(tmp_path) == []
        assert await it.push(LAYER, digest_of(LAYER)) == 201
