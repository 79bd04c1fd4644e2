"""The actor `renewer`: keeps a node's certificate valid and its trust roots up to date.

It renews the certificate in time, or at once when the node's role has changed. Every certificate gets a new key. Both
are written together, and the node learns of them only afterwards. A failed renewal is retried with growing pauses, and
the old certificate serves until it expires. The manager's answer is checked like any other input: it must be for this
node, cluster and key, and chain to roots that are already trusted.

A manager whose disk was locked gets a new certificate too, and then has the managers refuse the older ones: their keys
were on the disk in plain text, or under the previous unlock key.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Protocol, TypeVar

import trio
from attrs import evolve, frozen

from swarm.actors.identity.messages import CredentialsChanged, DiskLocked, RenewNow, TrustRoots
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    CertificateError,
    check_pair,
    issuer_key_hash,
    make_request,
    new_key,
    normalise_bundle,
    peer_of,
    validity_of,
    verify_chain,
)
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.ca.renewal import RenewalState, wait_s
from swarm.model.ids import Instant
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ActorDied, ErrorCode, SwarmError
from swarm.runtime.message import Message, Request
from swarm.runtime.ref import Ref
from swarm.runtime.turn import Turn
from swarm.wire.messages.ca import IssuedCertificate, RenewCertificate, RenewExpired, RetireCertificates

ASK_TIMEOUT_S = 20.0
CLOCK_CHECK_S = 60.0
"""Seconds between checks of the wall clock while waiting. It jumps when a machine has slept, and a node that wakes up
with an expired certificate can reach no manager until the next check."""

R = TypeVar("R")


@frozen
class GetRenewal(Request["RenewalView"]):
    """Get the state of the renewal, for `swarm status` and tests."""


@frozen
class RenewalView:
    """When the certificate expires, and why the last attempt failed (empty if it did not)."""

    expires_at: Instant
    failures: int
    problem: str


class AskAuthority(Protocol):
    """Asks the authority of any manager that answers."""

    async def __call__(self, request: Request[R], *, anonymous: bool, timeout_s: float) -> R:
        """The answer. `anonymous` dials without this node's certificate, which is necessary once that has expired."""
        ...


class Renewer(Actor):
    """The actor `renewer` of a node."""

    def __init__(
        self,
        state: StateDir,
        ask: AskAuthority,
        node: Ref,
        clock: Clock,
        entropy: Entropy,
        log: Callable[[str], None] = lambda text: None,
    ) -> None:
        self._state = state
        self._ask = ask
        self._node = node
        self._clock = clock
        self._entropy = entropy
        self._log = log
        self._credentials = state.require_credentials()
        self._peer = peer_of(self._credentials.certificate_pem)
        self._wanted: RenewNow | None = None
        """What the managers want of the certificate, while it has another role or root."""
        self._failures = 0
        self._problem = ""
        self._round = 0
        """Number of the present wait or attempt. Results of earlier ones are ignored."""
        self._asking = False
        self._newest_for = 0
        """The generation of the disk's lock at which this run got a certificate. Older ones may still count."""
        self._chance = entropy.uniform(0.0, 1.0)
        """Where in its time span the renewal lies. Drawn once per certificate and once per failure."""
        self._wait: trio.CancelScope | None = None

    async def started(self) -> None:
        """Wait for the time of the renewal. An expired certificate is renewed at once."""
        self._plan()

    @on(RenewNow)
    def renew_now(self, message: RenewNow, _turn: Turn[None]) -> None:
        """Start an attempt, unless one is under way."""
        if not self._lacks(message):
            self._wanted = None
        elif message != self._wanted:
            self._wanted = message
            self._failures = 0
        else:
            return
        if not self._asking:
            self._plan()

    @on(DiskLocked)
    def disk_locked(self, _message: DiskLocked, _turn: Turn[None]) -> None:
        """Replace the certificate at once."""
        if self._needs_new_key():
            self._failures = 0
            if not self._asking:
                self._plan()

    @on(TrustRoots)
    def trust_roots(self, message: TrustRoots, _turn: Turn[None]) -> None:
        """Accept roots only if one of them signed this node's own certificate, so that no message can move the node to
        another cluster."""
        try:
            roots = normalise_bundle(message.root_pem)
            if roots == normalise_bundle(self._credentials.root_pem):
                return
            verify_chain(self._credentials.certificate_pem, roots, self._peer.expires_at)
        except CertificateError as error:
            self._log(f"new trust roots were refused: {error}")
            return
        self._take(evolve(self._credentials, root_pem=roots))

    @on(GetRenewal)
    def view(self, _request: GetRenewal, _turn: Turn[RenewalView]) -> RenewalView:
        return RenewalView(Instant(self._peer.expires_at), self._failures, self._problem)

    def _begin(self, round: int) -> None:
        """Start an attempt if it is time, else wait again."""
        if round != self._round or self._asking:
            return
        if self._wait_s() > 0 and not self._failures:
            self._plan()
            return
        self._asking = True
        self._round += 1
        if self._is_refusing_due():
            self._refuse_older()
            return
        if self._is_expired():
            request: RenewCertificate | RenewExpired = RenewExpired(
                self._credentials.certificate_pem, make_request(self._credentials.key_pem)
            )
            key_pem = self._credentials.key_pem
        else:
            key_pem = new_key(self._entropy.bytes(KEY_RANDOM_BYTES))
            request = RenewCertificate(make_request(key_pem))
        self.job(self._attempt, request, partial(self._answered, key_pem))

    def _answered(self, key_pem: bytes, issued: IssuedCertificate | SwarmError) -> None:
        """Store the new certificate or note the error, and plan the next attempt."""
        self._asking = False
        try:
            if isinstance(issued, SwarmError):
                raise issued
            self._keep(issued, key_pem)
        except SwarmError as refusal:
            self._failed(f"the certificate was not renewed: {refusal.text}", refusal)
        else:
            self._problem = self._lacks(self._wanted)
            self._wanted = self._wanted if self._problem else None
            if self._needs_new_key():
                self._problem = self._problem or "it was renewed, but is not newer than the one before"
            self._failures = self._failures + 1 if self._problem else 0
            if self._is_refusing_due():
                self._asking = True
                self._refuse_older()
                return
        self._plan()

    def _retired(self, generation: int, error: SwarmError | None) -> None:
        """Note that the lock protects this node's certificate too, or try again later."""
        self._asking = False
        try:
            if error is not None:
                raise error
            self._state.vault.certificate_replaced(generation)
        except SwarmError as refusal:
            if refusal.code is ErrorCode.OUT_OF_DATE:
                self._newest_for = 0
            self._failed(f"older certificates of this manager still count: {refusal.text}", refusal)
        else:
            self._failures, self._problem = 0, ""
        self._plan()

    # --- inside -----------------------------------------------------------------------------------------------------
    def _failed(self, text: str, error: SwarmError) -> None:
        self._failures += 1
        self._chance = self._entropy.uniform(0.0, 1.0)
        self._problem = error.text
        self._log(text)

    def _needs_new_key(self) -> bool:
        """Whether the key of this manager's certificate may have been on the disk before its present lock."""
        vault = self._state.vault
        is_old = vault.wants_certificate and self._newest_for != vault.lock.generation
        return is_old and self._peer.role is PeerRole.MANAGER

    def _is_refusing_due(self) -> bool:
        """Whether nothing is left to do for the disk's present lock but to have older certificates refused."""
        vault = self._state.vault
        is_left = vault.wants_certificate and self._newest_for == vault.lock.generation and self._wanted is None
        present = RenewalState(validity_of(self._credentials.certificate_pem))
        return is_left and wait_s(present, self._clock.now(), self._chance) > 0

    def _refuse_older(self) -> None:
        request = RetireCertificates(self._credentials.certificate_pem)
        self.job(self._attempt, request, partial(self._retired, self._newest_for))

    def _keep(self, issued: IssuedCertificate, key_pem: bytes) -> None:
        try:
            check_pair(issued.pem, key_pem)
            peer = verify_chain(issued.pem, self._credentials.root_pem, self._clock.now())
        except CertificateError as error:
            raise SwarmError(ErrorCode.PRECONDITION, f"the new certificate cannot be used: {error}") from None
        if (peer.node_id, peer.cluster_id) != (self._peer.node_id, self._peer.cluster_id):
            raise SwarmError(ErrorCode.PRECONDITION, "the new certificate names another node")
        is_new = key_pem != self._credentials.key_pem and peer.valid_from > self._peer.valid_from
        self._take(Credentials(issued.pem, key_pem, self._credentials.root_pem))
        if is_new and peer.role is PeerRole.MANAGER:
            self._newest_for = self._state.vault.lock.generation

    def _take(self, credentials: Credentials) -> None:
        self._state.save_credentials(credentials)
        self._credentials = credentials
        self._peer = peer_of(credentials.certificate_pem)
        self._chance = self._entropy.uniform(0.0, 1.0)
        changed = CredentialsChanged(credentials, self._peer)
        if not self._node.offer(changed):
            self.job(self._tell_node, changed)

    def _lacks(self, wanted: RenewNow | None) -> str:
        """In words, what the present certificate lacks; empty when it is as wanted."""
        if wanted is None:
            return ""
        if wanted.role is not self._peer.role:
            return f"it was renewed as {self._peer.role.value}, not yet as {wanted.role.value}"
        issuer = issuer_key_hash(self._credentials.certificate_pem, self._credentials.root_pem)
        return "it was renewed, but not yet by the new root" if wanted.issuer not in ("", issuer) else ""

    def _is_expired(self) -> bool:
        return self._clock.now() >= self._peer.expires_at

    def _wait_s(self) -> float:
        forced = self._wanted is not None or self._needs_new_key()
        state = RenewalState(validity_of(self._credentials.certificate_pem), forced, self._failures)
        return wait_s(state, self._clock.now(), self._chance)

    def _plan(self) -> None:
        """Wait for the next attempt. Replaces an earlier wait."""
        if self._wait is not None:
            self._wait.cancel()
        self._round += 1
        self._wait = self.job(self._sleep, self._wait_s(), self._round)

    async def _sleep(self, seconds: float, round: int) -> None:
        """Sleep until the time has passed on either clock; `_begin` then checks whether an attempt is due."""
        end, due = trio.current_time() + seconds, self._clock.now() + seconds
        while (now := trio.current_time()) < end and self._clock.now() < due:
            check_at = min(end, now + CLOCK_CHECK_S)
            await trio.sleep_until(check_at)
        await self.in_turn(self._begin, round)

    async def _attempt(self, request: Request[R], then: Callable[[R | SwarmError], None]) -> None:
        """Ask the authority, and hand its answer or its refusal to `then`, in a turn."""
        outcome: R | SwarmError
        try:
            outcome = await self._ask(request, anonymous=isinstance(request, RenewExpired), timeout_s=ASK_TIMEOUT_S)
        except SwarmError as error:
            outcome = error
        await self.in_turn(then, outcome)

    async def _tell_node(self, message: Message) -> None:
        with suppress(ActorDied):  # the node is stopping, and reads the files at its next start
            await self._node.tell(message)
