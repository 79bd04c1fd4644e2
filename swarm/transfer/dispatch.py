"""Maps each request from the daemon to its handler, and each expected exception to a `Failure`."""

from __future__ import annotations

from typing import assert_never

import trio

from swarm.http.docker_client import EngineError, EngineUnavailable
from swarm.ports.storage.image_blobs import BlobDiskFull, BlobError
from swarm.transfer import messages as api
from swarm.transfer.compose.projects import ComposeProjects
from swarm.transfer.engine import LocalEngine
from swarm.transfer.images.blob_exchange import HoldersUnreachable
from swarm.transfer.images.image_transfer import ImageNotFound, ImageTransfer
from swarm.transfer.images.layouts import ImageLayouts
from swarm.transfer.images.uploads import ImageUploads, UploadRejected
from swarm.transfer.messages import Done, Failure, FailureKind, assert_result_type
from swarm.transfer.service import OnProgress
from swarm.transfer.state_files import is_disk_full
from swarm.transfer.volumes.access import EngineVolumes
from swarm.transfer.volumes.archives import VolumeArchives
from swarm.transfer.volumes.execution import VolumeLocks, catch_volume_errors
from swarm.transfer.volumes.failover import FailoverHandler
from swarm.transfer.volumes.migration import VolumeMigration
from swarm.transfer.volumes.replication import VolumeReplication
from swarm.transfer.volumes.snapshots import VolumeSnapshots

IDLE_TIMEOUT_S = 60.0
"""Seconds without a request after which the transfer process may exit. The process keeps running while any of its
components still holds useful state.
"""


class RequestDispatcher:
    """Runs the daemon's requests in the transfer process, and tracks whether the process is idle."""

    def __init__(
        self,
        images: ImageTransfer,
        uploads: ImageUploads,
        layouts: ImageLayouts,
        engine: LocalEngine,
        port: int,
        migration: VolumeMigration,
        replication: VolumeReplication,
        failover: FailoverHandler,
        snapshots: VolumeSnapshots,
        projects: ComposeProjects | None = None,
    ) -> None:
        self._images = images
        self._uploads = uploads
        self._layouts = layouts
        self._engine = engine
        self._port = port
        self._migration = migration
        self._replication = replication
        self._failover = failover
        self._snapshots = snapshots
        self._projects = projects
        self._archives = VolumeArchives(EngineVolumes(engine))
        self._locks = VolumeLocks()
        self._active_count = 0
        self._last_active_at = trio.current_time()

    @property
    def is_idle(self) -> bool:
        """Whether no request has run for `IDLE_TIMEOUT_S`. The daemon's periodic `GetImageInventory` does not count."""
        is_busy = self._active_count or self._archives.has_work
        return not is_busy and trio.current_time() > self._last_active_at + IDLE_TIMEOUT_S

    async def dispatch(self, request: api.AnyTransferRequest, on_progress: OnProgress) -> object:
        """Run a request. Return the result that its class declares, or a `Failure`."""
        is_work = not isinstance(request, api.GetImageInventory)
        self._active_count += is_work
        try:
            if isinstance(request, api.ArchiveRequest):
                return await catch_volume_errors(self._archives.handle, request)
            if isinstance(request, api.VolumeRequest):
                return await catch_volume_errors(self._handle_volume_request, request)
            if isinstance(request, api.SnapshotRequest):
                return await catch_volume_errors(self._snapshots.handle, request)
            if isinstance(request, api.ComposeRequest):
                assert self._projects is not None, "this dispatcher was created without a handler for Compose projects"
                return await self._projects.handle(request, on_progress)
            return await self._handle_image_request(request, on_progress)
        except ImageNotFound as error:
            return Failure.from_error(FailureKind.IMAGE_NOT_FOUND, error)
        except UploadRejected as error:
            return Failure.from_error(FailureKind.UPLOAD_REJECTED, error)
        except BlobDiskFull as error:
            return Failure.from_error(FailureKind.NO_SPACE, error)
        except HoldersUnreachable as error:
            return Failure.from_error(FailureKind.UNREACHABLE, error)
        except (BlobError, EngineUnavailable) as error:
            return Failure.from_error(FailureKind.TEMPORARY, error)
        except EngineError as error:
            return Failure.from_error(FailureKind.ENGINE_REFUSED, error)
        finally:
            self._active_count -= is_work
            if is_work:
                self._last_active_at = trio.current_time()

    async def _handle_image_request(self, request: api.ImageRequest, on_progress: OnProgress) -> object:
        images = self._images
        match request:
            case api.GetImageInventory():
                return assert_result_type(request, await self._list_images())
            case api.ShareImage():
                shared = await images.share(request.image, on_progress, request.image_id)
                return assert_result_type(request, shared.summarize())
            case api.FetchImage():
                return assert_result_type(request, (await images.fetch(request, on_progress)).summarize())
            case api.ExportImage():
                await self._layouts.export_image(request)
                return assert_result_type(request, Done())
            case api.ImportImage():
                return assert_result_type(request, (await self._layouts.import_image(request)).summarize())
            case api.BeginUpload():
                return assert_result_type(request, api.MissingLayers(*await self._uploads.begin(request)))
            case api.WriteUpload():
                await self._uploads.write(request)
                return assert_result_type(request, Done())
            case api.FinishUpload():
                return assert_result_type(request, (await self._uploads.finish(request)).summarize())
            case api.AbortUpload():
                self._uploads.abort(request.upload_id)
                return assert_result_type(request, Done())
            case api.GetImageProvenance():
                return assert_result_type(request, await images.find_provenance(request.image))
            case api.ResolveDigest():
                found = await self._engine.inspect_registry_image(request.image, request.username, request.password)
                return assert_result_type(request, api.ResolvedDigest(found.digest, found.platforms))
            case api.MarkImagesUsed():
                images.mark_images_used(request.digests)
                return assert_result_type(request, Done())
            case api.ReleaseImage():
                return assert_result_type(request, api.ImageRemoval(await images.release(request.digest)))
            case api.ListUnusedImages():
                return assert_result_type(
                    request, api.UnusedLocalImages(tuple(await images.list_unused_local_images()))
                )
            case api.RemoveUnusedImage():
                return assert_result_type(
                    request, api.ImageRemoval(await self._engine.remove_unused_image(request.image))
                )
            case _:
                assert_never(request)

    async def _handle_volume_request(self, request: api.VolumeRequest) -> object:
        async with self._locks.hold(request):
            match request:
                case api.SendVolume():
                    return assert_result_type(request, await self._migration.send(request))
                case api.ReceiveVolume():
                    return assert_result_type(request, await self._migration.receive(request))
                case api.CleanUpMove():
                    return assert_result_type(request, await self._migration.clean_up(request))
                case api.SendSnapshot():
                    return assert_result_type(request, await self._replication.send(request))
                case api.ReceiveSnapshot():
                    return assert_result_type(request, await self._replication.receive(request))
                case api.ActivateReplicas():
                    return assert_result_type(request, await self._failover.activate_replicas(request))
                case api.QuarantineVolume():
                    return assert_result_type(request, await self._failover.quarantine(request))
                case _:
                    assert_never(request)

    async def _list_images(self) -> api.ImageInventory:
        images = tuple([image.summarize() for image in await self._images.list_images()])
        first, *others = await self._images.find_image_directories()
        return api.ImageInventory(images, self._port, first, is_disk_full(first, *others), tuple(others))
