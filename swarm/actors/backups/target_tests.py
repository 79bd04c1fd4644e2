"""Tests a backup target from the leader, before its address, credentials or password are stored."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget
from swarm.plan.doctor.restic_findings import RESTIC_UPGRADE_HINT, describe_outdated_restic
from swarm.ports.backups.restic import Restic, ResticError, ResticErrorKind, ResticSnapshot
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.backups import TARGET_TEST_TIMEOUT_S

PROBE_PASSWORD = "no password was given"
"""The password with which a dry run finds out whether a repository exists. Nothing is ever encrypted with it."""
STEP_TIMEOUT_S = TARGET_TEST_TIMEOUT_S / 2
"""Seconds for the test of reading, and again for the test of writing."""


@frozen
class TargetTest:
    """The tests of one target. Each raises `SwarmError` if the target cannot be used."""

    restic: Restic
    leader: str
    target: BackupTarget
    is_password_stored: bool = False
    """Whether the password is the cluster's, and not one that the operator has just given."""

    async def list_snapshots(self) -> list[ResticSnapshot] | None:
        """Return the snapshots in the `cluster` repository, or None if it does not exist. Nothing is written."""
        access = evolve(self.target, password=self.target.password or PROBE_PASSWORD).grant_access(CLUSTER_REPOSITORY)
        with self._explain_failure("use"):
            try:
                return await self.restic.list_snapshots(access)
            except ResticError as error:
                if error.kind is not ResticErrorKind.NO_REPOSITORY:
                    raise
        return None

    async def test_writing(self, *, should_create: bool = False, needs_deletion: bool = False) -> tuple[str, ...]:
        """Write and delete a lock in the `cluster` repository. Return warnings about what does not prevent backups."""
        access, url = self.target.grant_access(CLUSTER_REPOSITORY), self.target.connection.url
        with self._explain_failure("write to"):
            outdated = describe_outdated_restic(await self.restic.read_version())
            warnings = (f"on {self.leader}, {outdated}; {RESTIC_UPGRADE_HINT}",) if outdated else ()
            if should_create:
                await self.restic.ensure_repository(access)
            try:
                await self.restic.test_writing(access)
            except ResticError as error:
                if error.kind is ResticErrorKind.LOCKED:
                    return (*warnings, f"writing to {url} was not tested: {error}")
                if error.kind is not ResticErrorKind.LOCK_KEPT or needs_deletion:
                    raise
                effect = "backups work, but every check fails and no backup expires"
                return (*warnings, f"in {url}, {error}; until then {effect}")
        return warnings

    @contextmanager
    def _explain_failure(self, verb: str) -> Iterator[None]:
        try:
            with trio.fail_after(STEP_TIMEOUT_S):
                yield
        except (ResticError, trio.TooSlowError) as error:
            text, hint = self._describe_failure(verb, error)
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint}) from None

    def _describe_failure(self, verb: str, error: Exception) -> tuple[str, str]:
        url, kind = self.target.connection.url, error.kind if isinstance(error, ResticError) else None
        if kind is ResticErrorKind.NOT_INSTALLED:
            hint = "every manager needs restic, and so does every node that has volumes to back up"
            return f"{self.leader} cannot test the target: {error}", hint
        if kind is ResticErrorKind.WRONG_PASSWORD and not self.target.password:
            hint = "add --password @FILE, or use a separate bucket or prefix"
            return f"{url} already holds a repository, which needs its password", hint
        if kind is ResticErrorKind.WRONG_PASSWORD and self.is_password_stored:
            hint = "add --password @FILE with the password that this location has now"
            return f"the stored password does not open the repository at {url}", hint
        if kind is ResticErrorKind.WRONG_PASSWORD:
            hint = "use the password that was shown when this location was added, or the latest new password"
            return f"the password does not open the repository at {url}", hint
        if kind is ResticErrorKind.LOCK_KEPT:
            return f"the password of {url} cannot be changed: {error}", "a change also deletes files in */keys/*"
        reason = str(error) if kind else f"no response within {STEP_TIMEOUT_S:g} s"
        hint = "check the address and the credentials, and that the leader can reach the server"
        return f"{self.leader} cannot {verb} {url}: {reason}", hint
