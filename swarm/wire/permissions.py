"""Provides `allow`, with which a message declares the users who may send it.

    @allow(UserRole.DEPLOYER, Check.SERVICE_OWNER)
    @frozen
    class RemoveService(Request[Service]): ...

Only admins may send a message without this declaration. Every command loads the declarations, so they only name the checks
that read the store. `actors/control/user_permissions.py` implements them.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple, TypeVar

from swarm.model.users import UserRole

C = TypeVar("C", bound=type)


class Check(Enum):
    """A condition that a non-admin user's message must meet, in addition to the restrictions of its fields."""

    SERVICE_OWNER = auto()
    """The user owns the service `who`."""
    TASK_OWNER = auto()
    """The user owns the service of the task `who`."""
    STACK_OWNER = auto()
    """The user owns the stack `name`, or that of `declaration`."""
    IMAGE_OWNER = auto()
    """The user owns a name of the image `digest`."""
    OPERATION_OWNER = auto()
    """The user owns the volumes of the backup operation `operation_id`."""
    OWN_USER = auto()
    """The user is `name`."""
    NEW_SERVICE = auto()
    """The user may deploy `spec`."""
    CHANGED_SERVICE = auto()
    """The user owns the service `id`, and may add what `spec` adds to it."""
    ROLLBACK = auto()
    """The user owns the service `who`, and the revision has no revoked registry login."""
    EXEC = auto()
    """The user owns the task or volume `who`, and gains no host privileges through it."""
    FILE_UPDATE = auto()
    """The secret neither has nor gets a driver, unless the user has host privileges."""
    SECRET_READ_ACCESS = auto()
    """`name` is a config, or a secret that the user owns."""
    IMAGE_UPLOAD = auto()
    """The user owns the image name `name`."""
    BACKUP_GROUP = auto()
    """The user owns every volume that is used together with the volume `name`."""
    RESTORE_UNDO = auto()
    """The promotion undoes a restore of the user's volumes."""
    ANONYMOUS_VOLUME = auto()
    """The user owns the service of the anonymous volume `name`."""


class PermissionRule(NamedTuple):
    """The users who may send a message."""

    access: UserRole = UserRole.ADMIN
    """The least privileged role that may send the message."""
    check: Check | None = None
    gives_credential: bool = False
    """Whether the request issues or reveals a credential. An access token may not send such a request, whatever its user's
    role, because the credential would outlive the token.
    """


_RULES: dict[type, PermissionRule] = {}


def allow(role: UserRole, check: Check | None = None, *, gives_credential: bool = False) -> Callable[[C], C]:
    """Declare that users with at least this role may send the decorated message. See `PermissionRule`."""

    def declare(cls: C) -> C:
        assert "__attrs_attrs__" in vars(cls), "put @allow above @frozen, which replaces the class"
        _RULES[cls] = PermissionRule(role, check, gives_credential)
        return cls

    return declare


def get_rule(message_type: type) -> PermissionRule:
    """Return the permission rule of a message class. A class without a declaration is admin-only."""
    return _RULES.get(message_type, PermissionRule())
