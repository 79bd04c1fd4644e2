"""The registry on 127.0.0.1 that this machine's engine pushes to and pulls from: the OCI distribution protocol, by digest.

It is also open to every other program of the machine, so it answers nothing without its password. A layer that is not
here while the engine pulls is fetched from other nodes, and passed on while it arrives. A layer of an image that the
engine has pushed before counts as present, so that the engine does not write it again.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import re
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any

from swarm.http.exchange import Limits
from swarm.http.values import Answer, HttpRequest, Refusal, Response, json_response
from swarm.ports.entropy import Entropy
from swarm.ports.storage.blobs import Blob, BlobBroken, Blobs, Upload
from swarm.transfer.engine import Login

LIMITS = Limits(connections=100, idle_s=10.0)
"""Any program of this machine can connect."""
UPLOADS_MAX = 50
NAME_BYTES = 8
_READ = re.compile(r"/v2/.+/(?P<kind>manifests|blobs)/(?P<digest>sha256:[0-9a-f]{64})")
_MANIFEST = re.compile(r"/v2/.+/manifests/(?P<tag>[^/]+)")
_RANGE = re.compile(r"bytes=(?P<start>\d+)-\d*")
INDEX_TYPE = "application/vnd.oci.image.index.v1+json"
MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"


class Registry:
    """Answers one engine. `get` returns a blob that is here or on its way from another node, and raises `BlobBroken`;
    `pushed_before` is the size of a layer that the engine still has, or None."""

    def __init__(
        self,
        blobs: Blobs,
        login: Login,
        entropy: Entropy,
        get: Callable[[str], Awaitable[Blob | None]],
        pushed_before: Callable[[str], int | None],
        pushed: dict[str, str],
    ) -> None:
        """`pushed` receives the digest of each manifest, by the tag of its push."""
        self._blobs = blobs
        self._expected = b"Basic " + base64.b64encode(f"swarm:{login.password}".encode())
        self._entropy = entropy
        self._get = get
        self._pushed_before = pushed_before
        self._pushed = pushed

    async def answer(self, request: HttpRequest) -> Answer:
        """Answer the engine."""
        if not hmac.compare_digest(request.header("Authorization").encode(), self._expected):
            headers = (("WWW-Authenticate", 'Basic realm="swarm"'),)
            return _failure(401, "UNAUTHORIZED", "only this node's engine may use this").with_headers(*headers)
        path = request.target.partition("?")[0]
        if path in ("/v2/", "/v2"):
            return json_response({})
        found = _READ.fullmatch(path)
        if found is not None and request.method in ("GET", "HEAD"):
            return await self._read(request, found["kind"] == "manifests", found["digest"])
        if manifest := _MANIFEST.fullmatch(path):
            return await self._take_manifest(request, path, manifest["tag"])
        place, slash, name = path.partition("/blobs/uploads/")
        return await self._take_layer(request, place, name) if slash else _failure(404, "UNSUPPORTED", "unknown path")

    # --- pull ------------------------------------------------------------------------------------------------------
    async def _read(self, request: HttpRequest, is_manifest: bool, digest: str) -> Answer:
        size = self._pushed_before(digest)
        if request.method == "HEAD" and size is not None and self._blobs.find(digest) is None and not is_manifest:
            return Response(200, (("Content-Length", str(size)), ("Docker-Content-Digest", digest)), _unsent())
        try:
            blob = await self._get(digest)
        except BlobBroken as error:
            return _failure(404, "BLOB_UNKNOWN", str(error))
        if blob is None:
            return _failure(404, "BLOB_UNKNOWN", "not here")  # a push asks so, before it sends a layer
        kind = type_of(json.loads(await blob.content())) if is_manifest else "application/octet-stream"
        start, status = 0, 200
        if (wanted := _RANGE.fullmatch(request.header("Range"))) and int(wanted["start"]) < blob.size:
            start, status = int(wanted["start"]), 206
        headers = [("Content-Type", kind), ("Docker-Content-Digest", digest)]
        headers += [("Content-Length", str(blob.size - start)), ("Accept-Ranges", "bytes")]
        if status == 206:
            headers.append(("Content-Range", f"bytes {start}-{blob.size - 1}/{blob.size}"))
        return Response(status, tuple(headers), blob.read(start))

    # --- push ------------------------------------------------------------------------------------------------------
    async def _take_manifest(self, request: HttpRequest, path: str, tag: str) -> Answer:
        if request.method != "PUT":
            return _failure(404, "MANIFEST_UNKNOWN", "not here")
        data = await request.body.read()
        if isinstance(data, Refusal):
            return data
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        try:
            self._blobs.add(data)
        except BlobBroken as error:
            return _failure(507, "DENIED", f"no room on this node: {error}")
        self._pushed[tag] = digest
        return Response(201, (("Location", path), ("Docker-Content-Digest", digest)))

    async def _take_layer(self, request: HttpRequest, place: str, name: str) -> Answer:
        if request.method == "POST":
            mounted = request.value("mount")
            if mounted and (self._blobs.find(mounted) is not None or self._pushed_before(mounted) is not None):
                headers = (("Location", f"{place}/blobs/{mounted}"), ("Docker-Content-Digest", mounted))
                return Response(201, headers)
            if len(self._blobs.uploads) >= UPLOADS_MAX:
                return _failure(429, "TOOMANYREQUESTS", f"{UPLOADS_MAX} layers are being pushed")
            name = self._entropy.bytes(NAME_BYTES).hex()
            self._blobs.upload(name)
        upload = self._blobs.uploads.get(name)
        if upload is None:
            return _failure(404, "BLOB_UPLOAD_UNKNOWN", "no such upload")
        why = await _receive(request, upload)
        if why is not None:
            del self._blobs.uploads[name]
            upload.drop()
            return why
        headers = (("Location", f"{place}/blobs/uploads/{name}"), ("Range", f"0-{max(0, upload.size - 1)}"))
        if request.method != "PUT":
            return Response(202, (*headers, ("Docker-Upload-UUID", name)))
        del self._blobs.uploads[name]
        digest = upload.end()
        if digest != request.value("digest"):
            upload.drop()
            return _failure(400, "DIGEST_INVALID", "the layer does not match its digest")
        self._blobs.adopt(upload, digest)
        return Response(201, (("Location", f"{place}/blobs/{digest}"), ("Docker-Content-Digest", digest)))


async def _receive(request: HttpRequest, upload: Upload) -> Answer | None:
    """Add the request's body to an upload. Returns the refusal if that fails."""
    while part := await request.body.receive():
        if isinstance(part, Refusal):
            return part
        try:
            upload.write(part)
        except OSError as error:
            return _failure(507, "DENIED", f"no room on this node: {error.strerror}")
    return None


async def _unsent() -> AsyncGenerator[bytes, None]:
    """The body of an answer to HEAD, whose headers give the length."""
    yield b""


def type_of(manifest: dict[str, Any]) -> str:
    """The media type of a manifest, or of an index of platforms."""
    return str(manifest.get("mediaType") or (INDEX_TYPE if "manifests" in manifest else MANIFEST_TYPE))


def _failure(status: int, code: str, text: str) -> Response:
    """An error as registries write it."""
    return json_response({"errors": [{"code": code, "message": text}]}, status)
