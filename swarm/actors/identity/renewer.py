"""Implements the `renewer` actor, which keeps a node's certificate valid and its trust roots up to date.

The actor renews the certificate before it expires, or immediately when the node's role changes. Every certificate gets
a new key. The two are persisted together, and the node is notified only afterward. A failed renewal is retried with
backoff, and the old certificate stays in use until it expires. The manager's reply is validated like any other input:
it must match this node, cluster and key, and chain to roots that are already trusted.

A manager also gets a new certificate after its disk is locked, and then has the managers revoke its older ones. Their
keys were stored on the disk in plain text, or under the previous unlock key.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Protocol, TypeVar

import trio
from attrs import evolve

from swarm.actors.identity.messages import CredentialsChanged, DiskLocked, RenewCertificateNow, TrustRoots
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    CertificateError,
    check_key_pair,
    create_csr,
    generate_key,
    hash_issuer_key,
    normalize_bundle,
    parse_peer,
    parse_validity,
    verify_chain,
)
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.ca.renewal import RenewalState, compute_renewal_delay_s
from swarm.classes import frozen
from swarm.model.ids import Instant
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ActorDied, ErrorCode, SwarmError
from swarm.runtime.message import Message, Request
from swarm.runtime.ref import Ref
from swarm.runtime.turn import Turn
from swarm.wire.messages.ca import IssuedCertificate, RenewCertificate, RenewExpiredCertificate, RetireCertificates

CA_REQUEST_TIMEOUT_S = 20.0
CLOCK_CHECK_INTERVAL_S = 60.0
"""Seconds between checks of the wall clock while waiting.

The clock jumps when a host resumes from sleep, and a node that wakes up with an expired certificate cannot reach any
manager until the next check.
"""

R = TypeVar("R")


@frozen
class GetRenewalStatus(Request["RenewalView"]):
    """A request for the status of certificate renewal, used by `swarm status` and tests."""


@frozen
class RenewalView:
    """The renewal status: when the certificate expires, and why the last attempt failed (empty if it succeeded)."""

    expires_at: Instant
    failures: int
    problem: str


class CaRequestSender(Protocol):
    """A function that sends a request to the CA on any manager that responds."""

    async def __call__(self, request: Request[R], *, anonymous: bool, timeout_s: float) -> R:
        """Send the request and return the reply. If `anonymous` is true, dial without this node's certificate, which is
        necessary once it has expired.
        """
        ...


class Renewer(Actor):
    """The `renewer` actor, which renews a node's certificate."""

    def __init__(
        self,
        state: StateDir,
        ask_authority: CaRequestSender,
        node: Ref,
        clock: Clock,
        entropy: Entropy,
        log: Callable[[str], None] = lambda text: None,
    ) -> None:
        self._state = state
        self._ask = ask_authority
        self._node = node
        self._clock = clock
        self._entropy = entropy
        self._log = log
        self._credentials = state.require_credentials()
        self._peer = parse_peer(self._credentials.certificate_pem)
        self._requested: RenewCertificateNow | None = None
        """The certificate role and issuer that the managers require, or None if the current certificate already matches."""
        self._failures = 0
        self._problem = ""
        self._round = 0
        """A counter that identifies the current renewal attempt or the wait before it. Results from earlier rounds are
        ignored.
        """
        self._asking = False
        self._renewed_for_generation = 0
        """The disk lock generation that was current when this daemon last obtained a certificate. Older certificates
        may still be valid.
        """
        self._jitter = entropy.uniform(0.0, 1.0)
        """The random position of the renewal within its time window. It is drawn once per certificate and once per failure.
        """
        self._wait: trio.CancelScope | None = None

    async def on_start(self) -> None:
        """Schedule the first renewal. An expired certificate is renewed immediately."""
        self._schedule_renewal_attempt()

    @handles(RenewCertificateNow)
    def renew_now(self, message: RenewCertificateNow, _turn: Turn[None]) -> None:
        """Record the required role and issuer, and start a renewal if one is needed and none is in progress."""
        if not self._describe_certificate_mismatch(message):
            self._requested = None
        elif message != self._requested:
            self._requested = message
            self._failures = 0
        else:
            return
        if not self._asking:
            self._schedule_renewal_attempt()

    @handles(DiskLocked)
    def handle_disk_locked(self, _message: DiskLocked, _turn: Turn[None]) -> None:
        """Replace the certificate immediately if its private key was created before the disk was locked with the
        current unlock key.
        """
        if self._needs_new_key():
            self._failures = 0
            if not self._asking:
                self._schedule_renewal_attempt()

    @handles(TrustRoots)
    def handle_trust_roots(self, message: TrustRoots, _turn: Turn[None]) -> None:
        """Accept new roots only if one of them signed this node's own certificate, so that no message can move the node
        to another cluster.
        """
        try:
            roots = normalize_bundle(message.root_pem)
            if roots == normalize_bundle(self._credentials.root_pem):
                return
            verify_chain(self._credentials.certificate_pem, roots, self._peer.expires_at)
        except CertificateError as error:
            self._log(f"rejected the new root CA certificates: {error}")
            return
        self._install_credentials(evolve(self._credentials, root_pem=roots))

    @handles(GetRenewalStatus)
    def get_renewal_status(self, _request: GetRenewalStatus, _turn: Turn[RenewalView]) -> RenewalView:
        return RenewalView(Instant(self._peer.expires_at), self._failures, self._problem)

    def _start_renewal_attempt(self, schedule_round: int) -> None:
        """Start a renewal attempt if renewal is due. Otherwise schedule another wait."""
        if schedule_round != self._round or self._asking:
            return
        if self._compute_wait_s() > 0 and not self._failures:
            self._schedule_renewal_attempt()
            return
        self._asking = True
        self._round += 1
        if self._is_revocation_due():
            self._revoke_older_certificates()
            return
        # An expired certificate can only be renewed for its existing key, which proves the node's identity.
        if self._is_expired():
            request: RenewCertificate | RenewExpiredCertificate = RenewExpiredCertificate(
                self._credentials.certificate_pem, create_csr(self._credentials.key_pem)
            )
            key_pem = self._credentials.key_pem
        else:
            key_pem = generate_key(self._entropy.bytes(KEY_RANDOM_BYTES))
            request = RenewCertificate(create_csr(key_pem))
        self.job(self._send_ca_request, request, partial(self._finish_renewal, key_pem))

    def _finish_renewal(self, key_pem: bytes, issued: IssuedCertificate | SwarmError) -> None:
        """Store the new certificate or record the error, then schedule the next attempt."""
        self._asking = False
        try:
            if isinstance(issued, SwarmError):
                raise issued
            self._accept_certificate(issued, key_pem)
        except SwarmError as refusal:
            self._record_failure(f"the certificate was not renewed: {refusal.text}", refusal)
        else:
            self._problem = self._describe_certificate_mismatch(self._requested)
            self._requested = self._requested if self._problem else None
            if self._needs_new_key():
                self._problem = self._problem or "the renewed certificate is not newer than the previous certificate"
            self._failures = self._failures + 1 if self._problem else 0
            if self._is_revocation_due():
                self._asking = True
                self._revoke_older_certificates()
                return
        self._schedule_renewal_attempt()

    def _finish_revocation(self, generation: int, error: SwarmError | None) -> None:
        """Handle the result of revoking this node's older certificates. On success, record that the disk lock now also
        protects this node's certificate. On failure, schedule a retry.
        """
        self._asking = False
        try:
            if error is not None:
                raise error
            self._state.vault.mark_certificate_replaced(generation)
        except SwarmError as refusal:
            # The CA has issued another certificate since, so this node needs a fresh one before it can revoke the rest.
            if refusal.code is ErrorCode.OUT_OF_DATE:
                self._renewed_for_generation = 0
            self._record_failure(
                f"could not revoke this manager's older certificates, so they are still valid: {refusal.text}", refusal
            )
        else:
            self._failures, self._problem = 0, ""
        self._schedule_renewal_attempt()

    # --- helpers ----------------------------------------------------------------------------------------------------
    def _record_failure(self, text: str, error: SwarmError) -> None:
        self._failures += 1
        self._jitter = self._entropy.uniform(0.0, 1.0)
        self._problem = error.text
        self._log(text)

    def _needs_new_key(self) -> bool:
        """Return True if this manager's private key may have been stored on disk before the disk was locked with the
        current unlock key.
        """
        vault = self._state.vault
        is_old = vault.needs_new_certificate and self._renewed_for_generation != vault.lock.generation
        return is_old and self._peer.role is PeerRole.MANAGER

    def _is_revocation_due(self) -> bool:
        """Return True if the certificate has been replaced since the disk was last locked, but the older certificates
        have not been revoked yet.
        """
        vault = self._state.vault
        is_left = (
            vault.needs_new_certificate
            and self._renewed_for_generation == vault.lock.generation
            and self._requested is None
        )
        renewal_state = RenewalState(parse_validity(self._credentials.certificate_pem))
        return is_left and compute_renewal_delay_s(renewal_state, self._clock.now(), self._jitter) > 0

    def _revoke_older_certificates(self) -> None:
        request = RetireCertificates(self._credentials.certificate_pem)
        self.job(self._send_ca_request, request, partial(self._finish_revocation, self._renewed_for_generation))

    def _accept_certificate(self, issued: IssuedCertificate, key_pem: bytes) -> None:
        try:
            check_key_pair(issued.pem, key_pem)
            peer = verify_chain(issued.pem, self._credentials.root_pem, self._clock.now())
        except CertificateError as error:
            raise SwarmError(ErrorCode.PRECONDITION, f"the new certificate cannot be used: {error}") from None
        if (peer.node_id, peer.cluster_id) != (self._peer.node_id, self._peer.cluster_id):
            raise SwarmError(ErrorCode.PRECONDITION, "the new certificate belongs to a different node")
        is_new = key_pem != self._credentials.key_pem and peer.valid_from > self._peer.valid_from
        self._install_credentials(Credentials(issued.pem, key_pem, self._credentials.root_pem))
        if is_new and peer.role is PeerRole.MANAGER:
            self._renewed_for_generation = self._state.vault.lock.generation

    def _install_credentials(self, credentials: Credentials) -> None:
        self._state.save_credentials(credentials)
        self._credentials = credentials
        self._peer = parse_peer(credentials.certificate_pem)
        self._jitter = self._entropy.uniform(0.0, 1.0)
        changed = CredentialsChanged(credentials, self._peer)
        if not self._node.offer(changed):
            self.job(self._tell_node, changed)

    def _describe_certificate_mismatch(self, required: RenewCertificateNow | None) -> str:
        """Describe how the current certificate differs from `required`, or return an empty string if it matches."""
        if required is None:
            return ""
        if required.role is not self._peer.role:
            return (
                f"the certificate was renewed with the role {self._peer.role.value} instead of the required role "
                f"{required.role.value}"
            )
        issuer = hash_issuer_key(self._credentials.certificate_pem, self._credentials.root_pem)
        return "the certificate was renewed, but not by the new root CA" if required.issuer not in ("", issuer) else ""

    def _is_expired(self) -> bool:
        return self._clock.now() >= self._peer.expires_at

    def _compute_wait_s(self) -> float:
        forced = self._requested is not None or self._needs_new_key()
        state = RenewalState(parse_validity(self._credentials.certificate_pem), forced, self._failures)
        return compute_renewal_delay_s(state, self._clock.now(), self._jitter)

    def _schedule_renewal_attempt(self) -> None:
        """Schedule the next attempt, replacing any earlier wait."""
        if self._wait is not None:
            self._wait.cancel()
        self._round += 1
        self._wait = self.job(self._sleep, self._compute_wait_s(), self._round)

    async def _sleep(self, seconds: float, schedule_round: int) -> None:
        """Sleep until `seconds` have passed on either the monotonic or the wall clock. `_start_renewal_attempt` then checks
        whether an attempt is due.
        """
        end, due = trio.current_time() + seconds, self._clock.now() + seconds
        while (now := trio.current_time()) < end and self._clock.now() < due:
            check_at = min(end, now + CLOCK_CHECK_INTERVAL_S)
            await trio.sleep_until(check_at)
        await self.call_in_turn(self._start_renewal_attempt, schedule_round)

    async def _send_ca_request(self, request: Request[R], on_result: Callable[[R | SwarmError], None]) -> None:
        """Send the request to the CA, and call `on_result` in a turn with the reply or the error."""
        outcome: R | SwarmError
        try:
            outcome = await self._ask(
                request, anonymous=isinstance(request, RenewExpiredCertificate), timeout_s=CA_REQUEST_TIMEOUT_S
            )
        except SwarmError as error:
            outcome = error
        await self.call_in_turn(on_result, outcome)

    async def _tell_node(self, message: Message) -> None:
        with suppress(ActorDied):  # The node is stopping, and will read the credentials from disk at its next start.
            await self._node.tell(message)
