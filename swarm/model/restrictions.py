"""Defines the marks with which a field of a request declares what a deployer may put in it.

    class RemoveVolumes(Request[...]):
        names: OwnVolume[tuple[str, ...]]
        force: Unrestricted[bool] = False

Setting a field without a mark needs host privileges. `actors/control/user_permissions.py` applies the marks. The fields of
service and volume specs have their rules in `access/table.py` instead, because planners and nodes apply them too.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Annotated, TypeAlias, TypeVar

T = TypeVar("T")


class Restriction(Enum):
    """What a deployer may put in a field.

    Mark a field with a type alias such as `OwnVolume[str]`, or with `Annotated[str, Restriction.OWN_FILE]`.
    """

    NONE = auto()
    """Any value. The message's `Check` or its handler may still refuse it."""
    NESTED = auto()
    """An object whose own fields have rules."""
    OWN_VOLUME = auto()
    """Each `OWN_*` restriction allows only names that belong to the user's stacks."""
    OWN_SERVICE = auto()
    OWN_NETWORK = auto()
    OWN_FILE = auto()
    LABELS = auto()
    """Labels that do not name another user's stack."""
    POOL_SUBNET = auto()
    """A subnet from the cluster's address pools."""
    NO_SUBNET = auto()
    """Each `NO_*` or `NOT_*` restriction allows only the field's default, unless the user has host privileges."""
    NO_SECRET_DRIVER = auto()
    NOT_PRIVILEGED = auto()
    EXEC_OPERATION = auto()
    """As `NESTED`, but not a connection to the engine."""
    STACK_DECLARATION = auto()
    """Any declaration. `stacks_api.py` authorizes each of its steps as the single request that the step stands for."""


Unrestricted: TypeAlias = Annotated[T, Restriction.NONE]
Nested: TypeAlias = Annotated[T, Restriction.NESTED]
OwnVolume: TypeAlias = Annotated[T, Restriction.OWN_VOLUME]
