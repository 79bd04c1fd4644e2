"""The loopback registry that the local engine pushes to and pulls from. It implements the OCI distribution protocol, by digest.

Any program on the machine can connect to 127.0.0.1, so every request needs the password. If a pull needs a layer that is not
cached, the layer is downloaded from other nodes and streamed to the engine as it arrives. In a push, a layer that the engine has
pushed before is reported as present, so that the engine does not export it again.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import re
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from swarm.http.exchange import HttpLimits
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, json_response
from swarm.ports.entropy import Entropy
from swarm.ports.storage import disk
from swarm.ports.storage.image_blobs import Blob, BlobError, BlobStore, BlobUpload
from swarm.transfer.engine import LoopbackRegistryLogin

REGISTRY_HTTP_LIMITS = HttpLimits(connections=100, idle_s=10.0)
"""The HTTP limits of the loopback registry. They are needed because any program on this host can connect."""
PASSWORD_BYTES = 32
CONCURRENT_UPLOADS_MAX = 50
UPLOAD_ID_BYTES = 8
_PULL_PATH_PATTERN = re.compile(r"/v2/.+/(?P<kind>manifests|blobs)/(?P<digest>sha256:[0-9a-f]{64})")
_MANIFEST_PATH_PATTERN = re.compile(r"/v2/.+/manifests/(?P<tag>[^/]+)")
_RANGE_HEADER_PATTERN = re.compile(r"bytes=(?P<start>\d+)-\d*")
INDEX_MEDIA_TYPE = "application/vnd.oci.image.index.v1+json"
MANIFEST_MEDIA_TYPE = "application/vnd.oci.image.manifest.v1+json"


async def open_registry_listener(path: Path, entropy: Entropy) -> tuple[trio.SocketListener, LoopbackRegistryLogin]:
    """Listen on the loopback registry's port, and return the listener and the registry credentials. The port and the
    password are saved in the file at `path`.

    The engine remembers pushed layers by registry address and credentials, so both are reused across restarts. If
    another program has taken the saved port, the engine may have sent the password to that program. A new password is
    therefore generated whenever the port changes.
    """
    login = _read_login(path)
    try:
        (listener,) = await trio.open_tcp_listeners(login.port, host="127.0.0.1")
    except OSError:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = int(listener.socket.getsockname()[1])
    if port != login.port:
        login = LoopbackRegistryLogin(port, entropy.bytes(PASSWORD_BYTES).hex())
        disk.replace_bytes(str(path), json.dumps({"port": login.port, "password": login.password}).encode())
    return listener, login


def _read_login(path: Path) -> LoopbackRegistryLogin:
    """Return the saved login, or one with port 0 if the file is missing or damaged."""
    with suppress(OSError, ValueError, TypeError, LookupError):
        saved = json.loads(disk.read_bytes(str(path)))
        if 0 < saved["port"] < 2**16:
            return LoopbackRegistryLogin(saved["port"], saved["password"])
    return LoopbackRegistryLogin(0, "")


class LoopbackRegistry:
    """Handles the registry requests of the local engine."""

    def __init__(
        self,
        blobs: BlobStore,
        login: LoopbackRegistryLogin,
        entropy: Entropy,
        get_blob: Callable[[str], Awaitable[Blob | None]],
        find_skippable_layer: Callable[[str], int | None],
        pushed_digests: dict[str, str],
    ) -> None:
        """Create the registry. `get_blob`, `find_skippable_layer` and `pushed_digests` are the members of
        `ImageTransfer` with the same names.
        """
        self._blobs = blobs
        self._expected_authorization = b"Basic " + base64.b64encode(f"swarm:{login.password}".encode())
        self._entropy = entropy
        self._get_blob = get_blob
        self._find_skippable_layer = find_skippable_layer
        self._pushed_digests = pushed_digests

    async def handle_http(self, request: HttpRequest) -> HandlerResult:
        """Authenticate and answer one registry request."""
        if not hmac.compare_digest(request.header("Authorization").encode(), self._expected_authorization):
            headers = (("WWW-Authenticate", 'Basic realm="swarm"'),)
            return _build_error_response(
                401, "UNAUTHORIZED", "only this node's Docker Engine may use this registry"
            ).copy_with_headers(*headers)
        path = request.target.partition("?")[0]
        if path in ("/v2/", "/v2"):
            return json_response({})
        match = _PULL_PATH_PATTERN.fullmatch(path)
        if match is not None and request.method in ("GET", "HEAD"):
            return await self._send_blob(request, match["kind"] == "manifests", match["digest"])
        if manifest := _MANIFEST_PATH_PATTERN.fullmatch(path):
            return await self._receive_manifest(request, path, manifest["tag"])
        prefix, slash, name = path.partition("/blobs/uploads/")
        return (
            await self._receive_blob(request, prefix, name)
            if slash
            else _build_error_response(404, "UNSUPPORTED", "unknown path")
        )

    # --- pull ------------------------------------------------------------------------------------------------------
    async def _send_blob(self, request: HttpRequest, is_manifest: bool, digest: str) -> HandlerResult:
        size = self._find_skippable_layer(digest)
        if request.method == "HEAD" and size is not None and self._blobs.find(digest) is None and not is_manifest:
            return Response(
                200, (("Content-Length", str(size)), ("Docker-Content-Digest", digest)), _stream_empty_body()
            )
        try:
            blob = await self._get_blob(digest)
        except BlobError as error:
            return _build_error_response(404, "BLOB_UNKNOWN", str(error))
        if blob is None:
            return _build_error_response(404, "BLOB_UNKNOWN", "blob not found")  # normal before a push uploads the blob
        kind = detect_media_type(json.loads(await blob.read_all())) if is_manifest else "application/octet-stream"
        start, status = 0, 200
        if (byte_range := _RANGE_HEADER_PATTERN.fullmatch(request.header("Range"))) and int(
            byte_range["start"]
        ) < blob.size:
            start, status = int(byte_range["start"]), 206
        headers = [("Content-Type", kind), ("Docker-Content-Digest", digest)]
        headers += [("Content-Length", str(blob.size - start)), ("Accept-Ranges", "bytes")]
        if status == 206:
            headers.append(("Content-Range", f"bytes {start}-{blob.size - 1}/{blob.size}"))
        return Response(status, tuple(headers), blob.read(start))

    # --- push ------------------------------------------------------------------------------------------------------
    async def _receive_manifest(self, request: HttpRequest, path: str, tag: str) -> HandlerResult:
        if request.method != "PUT":
            return _build_error_response(404, "MANIFEST_UNKNOWN", "manifest not found")
        data = await request.body.read()
        if isinstance(data, HttpRejection):
            return data
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        try:
            self._blobs.add(data)
        except BlobError as error:
            return _build_error_response(507, "DENIED", f"not enough disk space on this node: {error}")
        self._pushed_digests[tag] = digest
        return Response(201, (("Location", path), ("Docker-Content-Digest", digest)))

    async def _receive_blob(self, request: HttpRequest, prefix: str, name: str) -> HandlerResult:
        if request.method == "POST":
            mounted = request.get_query_value("mount")
            if mounted and (self._blobs.find(mounted) is not None or self._find_skippable_layer(mounted) is not None):
                headers = (("Location", f"{prefix}/blobs/{mounted}"), ("Docker-Content-Digest", mounted))
                return Response(201, headers)
            if len(self._blobs.uploads) >= CONCURRENT_UPLOADS_MAX:
                return _build_error_response(
                    429, "TOOMANYREQUESTS", f"{CONCURRENT_UPLOADS_MAX} uploads are already in progress"
                )
            name = self._entropy.bytes(UPLOAD_ID_BYTES).hex()
            self._blobs.start_upload(name)
        upload = self._blobs.uploads.get(name)
        if upload is None:
            return _build_error_response(404, "BLOB_UPLOAD_UNKNOWN", "upload not found")
        failure = await _append_body(request, upload)
        if failure is not None:
            del self._blobs.uploads[name]
            upload.drop()
            return failure
        headers = (("Location", f"{prefix}/blobs/uploads/{name}"), ("Range", f"0-{max(0, upload.size - 1)}"))
        if request.method != "PUT":
            return Response(202, (*headers, ("Docker-Upload-UUID", name)))
        del self._blobs.uploads[name]
        digest = upload.finish()
        if digest != request.get_query_value("digest"):
            upload.drop()
            return _build_error_response(400, "DIGEST_INVALID", "the layer does not match its digest")
        self._blobs.adopt(upload, digest)
        return Response(201, (("Location", f"{prefix}/blobs/{digest}"), ("Docker-Content-Digest", digest)))


async def _append_body(request: HttpRequest, upload: BlobUpload) -> HandlerResult | None:
    """Append the request's body to an upload. Return an error response if that fails."""
    while part := await request.body.receive():
        if isinstance(part, HttpRejection):
            return part
        try:
            upload.write(part)
        except OSError as error:
            return _build_error_response(507, "DENIED", f"not enough disk space on this node: {error.strerror}")
    return None


async def _stream_empty_body() -> AsyncGenerator[bytes, None]:
    """Yield the empty body of a HEAD response. A streamed body lets the handler set Content-Length itself."""
    yield b""


def detect_media_type(manifest: dict[str, Any]) -> str:
    """Return the media type of a manifest or an index, inferring it if the optional field is missing."""
    return str(manifest.get("mediaType") or (INDEX_MEDIA_TYPE if "manifests" in manifest else MANIFEST_MEDIA_TYPE))


def _build_error_response(status: int, code: str, text: str) -> Response:
    """Return an error response in the format of the OCI distribution specification."""
    return json_response({"errors": [{"code": code, "message": text}]}, status)
