"""The registry on 127.0.0.1: what it takes, what it gives, and to whom."""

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

from swarm.http.client import fetch, read
from swarm.http.server import Server
from swarm.http.values import Response, header
from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage.image_blobs import ABANDONED_S, Blob, Blobs
from swarm.transfer.engine import LoopbackLogin
from swarm.transfer.images.registry import UPLOADS_MAX, LoopbackRegistry

LOGIN = LoopbackLogin(5000, "password")
BASIC = ("Authorization", "Basic " + base64.b64encode(b"swarm:password").decode())
LAYER = b"layer" * 1000


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


class Client:
    """An engine, or another program of the machine."""

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.blobs, self.pushed, self.nursery = Blobs(folder), dict[str, str](), nursery
        self.before: dict[str, int] = {}

        async def get(digest: str) -> Blob | None:
            return self.blobs.find(digest)

        self.registry = LoopbackRegistry(self.blobs, LOGIN, SeededEntropy("0"), get, self.before.get, self.pushed)

    async def ask(
        self, method: str, path: str, body: bytes = b"", *headers: tuple[str, str], login: tuple[str, str] = BASIC
    ) -> tuple[Response, bytes]:
        ours, theirs = trio.testing.memory_stream_pair()
        self.nursery.start_soon(Server(self.registry.handle_http).take, theirs)
        answer = await fetch(ours, method, path, (login, *headers), body)
        return answer, b"" if method == "HEAD" else await read(answer)

    async def push(self, data: bytes, digest: str) -> int:
        answer, _ = await self.ask("POST", "/v2/images/blobs/uploads/")
        place = header(answer.headers, "Location")
        await self.ask("PATCH", place, data)
        return (await self.ask("PUT", f"{place}?digest={digest}"))[0].status


@asynccontextmanager
async def client(folder: Path) -> AsyncGenerator[Client, None]:
    async with trio.open_nursery() as nursery:
        yield Client(folder, nursery)
        nursery.cancel_scope.cancel()


async def test_nobody_gets_or_puts_anything_without_the_password(tmp_path: Path) -> None:
    async with client(tmp_path) as it:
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


async def test_a_pushed_layer_is_kept_under_its_digest_and_a_wrong_one_is_not(tmp_path: Path) -> None:
    async with client(tmp_path) as it:
        assert await it.push(LAYER, digest_of(LAYER)) == 201
        assert await it.push(LAYER, digest_of(b"another")) == 400
        assert it.blobs.find(digest_of(b"another")) is None
        assert os.listdir(tmp_path) == [digest_of(LAYER).partition(":")[2]]
        answer, body = await it.ask("GET", f"/v2/images/blobs/{digest_of(LAYER)}", b"", ("Range", "bytes=4990-"))
        assert (answer.status, body) == (206, LAYER[4990:])


async def test_a_manifest_is_known_by_the_tag_of_its_push(tmp_path: Path) -> None:
    async with client(tmp_path) as it:
        manifest = json.dumps({"schemaVersion": 2, "config": {}, "layers": []}).encode()
        assert (await it.ask("PUT", "/v2/images/manifests/x1", manifest))[0].status == 201
        assert it.pushed == {"x1": digest_of(manifest)}
        answer, body = await it.ask("GET", f"/v2/images/manifests/{digest_of(manifest)}")
        assert (header(answer.headers, "Content-Type"), body) == (
            "application/vnd.oci.image.manifest.v1+json",
            manifest,
        )


async def test_a_layer_that_was_pushed_before_is_not_asked_for_again(tmp_path: Path) -> None:
    async with client(tmp_path) as it:
        path = f"/v2/images/blobs/{digest_of(LAYER)}"
        assert (await it.ask("HEAD", path))[0].status == 404
        it.before[digest_of(LAYER)] = len(LAYER)
        answer, _ = await it.ask("HEAD", path)
        assert (answer.status, header(answer.headers, "Content-Length")) == (200, str(len(LAYER)))
        mounted, _ = await it.ask("POST", f"/v2/images/blobs/uploads/?mount={digest_of(LAYER)}&from=other")
        assert mounted.status == 201


async def test_layers_that_an_engine_began_and_left_go_and_stop_no_push(tmp_path: Path, autojump_clock: Any) -> None:
    """An engine that restarts within a push never comes back to it. Fifty of them had every later push refused."""
    async with client(tmp_path) as it:
        for _ in range(UPLOADS_MAX):
            await it.ask("POST", "/v2/images/blobs/uploads/")
        answer, _ = await it.ask("POST", "/v2/images/blobs/uploads/")
        assert answer.status == 429
        await trio.sleep(ABANDONED_S + 1)
        it.blobs.drop_unused(0)
        assert os.listdir(tmp_path) == []
        assert await it.push(LAYER, digest_of(LAYER)) == 201
