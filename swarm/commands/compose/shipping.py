"""Turns a local file or directory into a stack's configs and secrets, and into a service's references to them. Pure.

A small file that everyone may read becomes an ordinary config. Anything else becomes archives
(`model/shipped_files.py`), which only a node that supports `Feature.SHIPPED_FILES` can mount.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from posixpath import normpath

from attrs import evolve

from swarm.classes import frozen
from swarm.model.labels import SHIPPED_LABEL, STACK_LABEL
from swarm.model.private_paths import digest_path, digest_record_marker
from swarm.model.rules.secret_rules import FILE_BYTES_MAX, FILE_NAME_LENGTH_MAX
from swarm.model.shipped_files import (
    ARCHIVE_MAGIC,
    SERVICE_BYTES_MAX,
    SERVICE_ENTRIES_MAX,
    SOURCE_STORED_BYTES_MAX,
    STACK_STORED_BYTES_MAX,
    measure_entries,
    pack_archive,
)
from swarm.model.specs import FileReference
from swarm.model.stacks import StackFile
from swarm.model.states import FileKind
from swarm.model.text.quantities import format_size
from swarm.ports.storage.local_sources import LocalSource, SourceKind

SHIPMENT_NAME_LENGTH_MAX = FILE_NAME_LENGTH_MAX - len(".part99")
"""The maximum length of a shipment's name, which leaves room for the suffix of its parts."""


class SourceTooLargeError(ValueError):
    """A source does not fit in the store. Like `LocalSource.problem`, the message follows the source's name."""


@frozen
class Shipment:
    """The configs and secrets that hold one source. Any number of services can mount them."""

    source: LocalSource
    files: tuple[StackFile, ...]
    references: tuple[FileReference, ...]
    """A reference to each of the files, without a target."""

    def mount_at(self, target: str) -> tuple[FileReference, ...]:
        """Return the references with which a service mounts the source at the absolute path `target`."""
        path = normpath(target).replace("//", "/")
        return tuple([evolve(reference, target=path) for reference in self.references])


def hide_declared_secrets(source: LocalSource, declared: Sequence[StackFile]) -> LocalSource:
    """Return the source with each file as a private one that has the content of one of the stack's secrets."""
    contents = {file.data for file in declared if file.kind is FileKind.SECRET and file.data}
    return source.hide(lambda entry: entry.data in contents)


def list_private_digests(source: LocalSource, key: str) -> list[str]:
    """Return the digests by which a stack remembers the private entries of the project path `key`."""
    paths = {entry.path for entry in source.private}
    outermost = [path for path in paths if not path or path.rpartition(b"/")[0] not in paths]
    return [digest_record_marker(key), *(digest_path(key, path) for path in sorted(outermost))] if paths else []


def ship_source(source: LocalSource, stack: str, name: str) -> Shipment:
    """Return the shipment of a source that has entries. Raises `SourceTooLargeError`.

    The first config and the first secret are called `name`, and any further ones `name.part2` and so on.
    """
    assert source.entries and not source.dropped_bytes, "only a source that was read can be shipped"
    labels = {STACK_LABEL: stack, SHIPPED_LABEL: "true"}
    if _is_plain_config(source):
        file = StackFile(FileKind.CONFIG, name, source.public[0].data, labels)
        return Shipment(source, (file,), (FileReference(file.kind, name, mode=source.public[0].mode),))
    files, references, bytes_left = [], [], SOURCE_STORED_BYTES_MAX
    for kind, entries in ((FileKind.CONFIG, source.public), (FileKind.SECRET, source.private)):
        archive = pack_archive(entries, bytes_left) if entries else b""
        if archive is None:
            raise SourceTooLargeError(f"is larger than {SOURCE_STORED_BYTES_MAX >> 20} MiB even when compressed")
        bytes_left -= len(archive)
        uid, gid = source.owner if source.owner and kind is FileKind.SECRET else (None, None)
        for part, start in enumerate(range(0, len(archive), FILE_BYTES_MAX[kind]), 1):
            part_name = name if part == 1 else f"{name}.part{part}"
            data = archive[start : start + FILE_BYTES_MAX[kind]]
            files.append(StackFile(kind, part_name, data, labels, unpacked_bytes=measure_entries(entries)))
            references.append(FileReference(kind, part_name, uid=uid, gid=gid, part=part))
    return Shipment(source, tuple(files), tuple(references))


def _is_plain_config(source: LocalSource) -> bool:
    if source.kind is not SourceKind.FILE or source.private or source.public[0].data.startswith(ARCHIVE_MAGIC):
        return False
    # An ordinary config belongs to root, so a file that only its owner may execute would fail for other users.
    entry = source.public[0]
    return 0 < len(entry.data) <= FILE_BYTES_MAX[FileKind.CONFIG] and entry.mode & 0o111 in (0, 0o111)


def find_shipping_problems(shipments: Mapping[str, Sequence[Shipment]]) -> Iterator[tuple[str, str]]:
    """Yield a service's name and a message for each limit that a stack exceeds. The name is empty for the stack's limit.

    `shipments` holds, for each service, the shipment of each of its mounts.
    """
    remedy = "put the largest in the image or in a volume"
    for service, mounted in shipments.items():
        count, size_bytes = sum(len(it.source.entries) for it in mounted), sum(it.source.size_bytes for it in mounted)
        if count > SERVICE_ENTRIES_MAX or size_bytes > SERVICE_BYTES_MAX:
            limits = f"{SERVICE_ENTRIES_MAX:,} and {SERVICE_BYTES_MAX >> 20} MiB"
            amounts = f"{count:,} files and directories with {format_size(size_bytes)}"
            yield service, f"the service's local paths have {amounts}, but the limits are {limits}: {remedy}"
    sizes = {(file.kind, file.name): len(file.data) for each in shipments.values() for it in each for file in it.files}
    if sum(sizes.values()) > STACK_STORED_BYTES_MAX:
        amount, limit = format_size(sum(sizes.values())), f"{STACK_STORED_BYTES_MAX >> 20} MiB"
        yield "", f"the stack's local paths take at least {amount} when compressed, but the limit is {limit}: {remedy}"
