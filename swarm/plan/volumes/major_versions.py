"""Refuses an image with another major version of PostgreSQL than a slot's files, and tells how to upgrade. Pure.

A tag such as `latest` does not show the version, so a node reports it once it has the image: in the answer to the
prefetch that precedes the old server's stop, or in the host checks of a deploy. The commands are those of "Database
chores" in `docs/volumes.md`.
"""

from __future__ import annotations

import re
import shlex
from posixpath import normpath

from swarm.model.ids import Slot
from swarm.model.image import format_image_name
from swarm.model.specs import ServiceSpec
from swarm.model.specs.services import get_image
from swarm.model.store.view import StoreView
from swarm.model.volumes.contents import DirectoryContent
from swarm.plan.volumes.database_changes import (
    DatabaseChange,
    get_container,
    is_incompatible,
    list_database_changes,
    names_other_storage,
    read_tag_version,
)

_OLD_MOUNT_POINT, _NEW_MOUNT_POINT = "/var/lib/postgresql/data", "/var/lib/postgresql"
_NEW_LAYOUT_VERSIONS = frozenset(map(str, range(18, 100)))
"""The major versions whose official image expects its volume at `_NEW_MOUNT_POINT`."""


def has_postgresql_database(view: StoreView, name: str) -> bool:
    """Return True if a node has reported the version of a database of this service."""
    databases = (it for record in view.data_mounts.list_for_service(name) for it in record.databases)
    return any(it.content is DirectoryContent.POSTGRESQL and it.version for it in databases)


def find_version_conflict(view: StoreView, spec: ServiceSpec, image_version: str, slot: Slot | None = None) -> str:
    """Return why the service cannot run `spec`, whose image has this major version, or an empty string if it can."""
    for change in list_database_changes(view, spec.name, spec, slot=slot) if image_version else ():
        if is_incompatible(change, image_version) and not names_other_storage(change):
            return describe_version_conflict(change, image_version)
    return ""


def describe_version_conflict(change: DatabaseChange, image_version: str) -> str:
    """Return the text that refuses the change, with the commands for a dump and restore into a new volume."""
    record, name = change.served.record, change.served.record.service_name
    # The commands change only the image and the mount, so the other settings are still those of the running server.
    old_spec = change.old_spec or change.spec
    has_setting = change.old_server is not None and bool(change.old_server.setting)
    has_new_layout = record.target == _OLD_MOUNT_POINT and image_version in _NEW_LAYOUT_VERSIONS
    target = _NEW_MOUNT_POINT if has_new_layout and not has_setting else record.target
    volume = f"{name}_pg{image_version}"
    mounts = get_container(old_spec).mounts
    removal = [word for it in mounts if normpath(it.target) == record.target for word in ("--mount-rm", it.target)]
    image = format_image_name(get_image(change.spec))
    update = [
        "swarm",
        "svc",
        "update",
        name,
        "--image",
        image,
        *removal,
        "--mount-add",
        f"source={volume},target={target}",
    ]
    steps = [_format_dump(change), _format_dump_check(change), shlex.join(update), _format_restore(change, old_spec)]
    place = "an anonymous volume" if record.is_anonymous else record.source
    in_file = f"; then put that image and volume into the Compose file, with `name: {volume}`" if record.stack else ""
    return (
        f"service {change.spec.name} has a PostgreSQL {change.served.database.version} database in "
        f"{place}, which version {image_version} cannot read; to upgrade, stop the services that write "
        f'to it, and run `{" && ".join(steps)}`, which must print "done"{in_file}'
    )


def advise_dump(change: DatabaseChange) -> tuple[str, bool]:
    """Return advice on dumping the database and restoring it into the new storage, and whether a dump is certainly needed.

    The advice is empty if the new image can read the old files.
    """
    old_spec = change.old_spec or change.spec
    old, new = change.served.database.version or read_tag_version(old_spec), read_tag_version(change.spec)
    is_known = bool(old and new)
    is_same = old == new if is_known else get_image(old_spec) == get_image(change.spec)
    if change.served.database.content is not DirectoryContent.POSTGRESQL or is_same:
        return "", False
    reason = f"PostgreSQL {new} cannot read the files of {old}, so" if is_known else "for another major version,"
    text = (
        f"{reason} stop the services that write to it and run `{_format_dump(change)}` before this change (roll it "
        f"back if it has been made), and run `{_format_dump_check(change)} && {_format_restore(change, change.spec)}` "
        'after it, which must print "done" before any writer or migration starts'
    )
    if change.served.record.stack:
        text += " (a deploy starts them, so make the change with `swarm svc update` first)"
    return text, is_known


def _read_names(spec: ServiceSpec) -> tuple[str, str]:
    """Return the superuser and the database that the official image creates."""
    env = dict(entry.partition("=")[::2] for entry in get_container(spec).env)
    user = env.get("POSTGRES_USER") or ("USER" if "POSTGRES_USER_FILE" in env else "postgres")
    return user, env.get("POSTGRES_DB") or user


def _format_dump_name(change: DatabaseChange) -> str:
    """Return a file name that no other upgrade uses, because an existing dump is never replaced."""
    return f"{change.served.record.service_name}-pg{change.served.database.version}.sql"


def _format_dump(change: DatabaseChange) -> str:
    user = shlex.quote(_read_names(change.old_spec or change.spec)[0])
    # `set -C` refuses to overwrite the file. Otherwise, repeating the command after the change would replace the dump
    # with a dump of an empty database.
    return (
        f"(set -C; swarm exec {change.served.record.service_name} -- pg_dumpall -U {user} >{_format_dump_name(change)})"
    )


def _format_dump_check(change: DatabaseChange) -> str:
    """Return a command that looks for the comment that ends a dump. `psql` succeeds on a missing or truncated one."""
    return f"grep -q '^-- PostgreSQL database cluster dump complete' {_format_dump_name(change)}"


def _format_restore(change: DatabaseChange, spec: ServiceSpec) -> str:
    """Return the command that restores the dump into the service of `spec`."""
    file, (user, database) = _format_dump_name(change), _read_names(spec)
    role, db = (it if re.fullmatch(r"[a-z_]+", it) else '"?' + re.sub(r"\W", ".", it) + '"?' for it in (user, database))
    # The image has created the role and the database. While it does so, its server accepts no TCP connections.
    script = (
        "until pg_isready -qh 127.0.0.1; do sleep 1; done; "
        f"psql -U {shlex.quote(user)} -d postgres -qo /dev/null -v ON_ERROR_STOP=1"
    )
    return (
        f"sed -E '/^CREATE (ROLE {role};|DATABASE {db} WITH )/d' {file} | "
        f"swarm exec -i {spec.name} -- sh -c {shlex.quote(script)} && echo done"
    )
