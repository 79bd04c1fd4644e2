"""Implements the `ca` actor, which serves the trust roots, admits nodes by join token, and renews certificates.

The actor is stateless and keeps no sessions. A joining node's ID is derived from its nonce and its key. So a retried
join finds the node that the first attempt created, on this leader or a later one. Every certificate is recorded in the
node object through Raft, so only a leader can issue one. A request never chooses its own role: the token determines the
role of a new node, and the store that of a known node.

A peer without a valid certificate may join by presenting a token, renew an expired certificate by presenting it and
proving possession of its key, and read the public roots. Error messages say what to do and never echo a secret.
"""

from __future__ import annotations

import hashlib
import math

from attrs import evolve

from swarm.actors.store.messages import ProposeChanges, ReadBarrier, WatchStore
from swarm.ca.certificates import (
    SERIAL_RANDOM_BYTES,
    CertificateError,
    encode_certificate_public_key,
    encode_csr_public_key,
    parse_serial,
    parse_validity,
    verify_chain,
)
from swarm.ca.identity import Peer, PeerRole
from swarm.ca.renewal import EXPIRED_CERTIFICATE_GRACE_S
from swarm.ca.tokens import (
    JoinToken,
    TokenError,
    check_token_matches_root,
    hash_token_secret,
    match_token_role,
    parse_token,
)
from swarm.model.changes import Create, RefusalCode, Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import ID_RANDOM_BYTES, Instant, NodeId, id_from_bytes
from swarm.model.limited_tokens import LimitedToken, consume_token, find_valid_token
from swarm.model.objects import Cluster, Node
from swarm.model.specs import NodeSpec
from swarm.model.states import Membership, Role
from swarm.model.store.view import StoreView
from swarm.plan.nodes.manager_addresses import list_manager_addresses
from swarm.plan.rehearsals import make_rehearsal_error
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.passes import PassQueue
from swarm.runtime.ref import Caller, Ref
from swarm.runtime.turn import Turn
from swarm.wire.authorize import CERTIFICATE_REPLACED_MESSAGE
from swarm.wire.messages.ca import (
    GetRootCertificate,
    IssuedCertificate,
    JoinWithToken,
    RenewCertificate,
    RenewExpiredCertificate,
    RetireCertificates,
    RootCertificate,
)
from swarm.wire.signer import ExternalCaPost, issue_certificate

STORE_TIMEOUT_S = 10.0
"""The timeout for one commit. Without a quorum, a joining node gets UNAVAILABLE instead of waiting indefinitely."""
CERTIFICATE_RECORD_ATTEMPTS_MAX = 8
"""The maximum number of attempts to record a certificate. An attempt fails if the node object changes between the read
and the write. More consecutive conflicts than this limit are unlikely to happen by chance.
"""
NONCE_LENGTH_MIN = 16
NONCE_LENGTH_MAX = 128
PROVISIONAL_CERTIFICATE_LIFETIME_S = 3600.0
"""The lifetime of a provisional certificate. It is long enough to elect a leader and get a renewal from it."""
_NO_LEADER_ERROR_CODES = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT})
_REJOIN_HINT = "to add the host again, erase its state directory and rejoin with a token"
LABELS_MAX = 64
LABEL_BYTES_MAX = 512
"""The maximum combined size of a node label's key and value. The limit keeps the holder of a join token from making
every manager store megabytes of labels.
"""

PEER_ROLES = {Role.WORKER: PeerRole.WORKER, Role.MANAGER: PeerRole.MANAGER}
NODE_ROLES_BY_PEER_ROLE = {peer: role for role, peer in PEER_ROLES.items()}


class CertificateAuthorityActor(Actor):
    """The `ca` actor of a manager. Any manager serves the roots, but joins and renewals succeed only on the leader."""

    def __init__(self, store: Ref, clock: Clock, entropy: Entropy, post_to_external_ca: ExternalCaPost) -> None:
        self._store = store
        self._ask = post_to_external_ca
        self._clock = clock
        self._entropy = entropy
        self._signing_queue = PassQueue()
        """The queue that paces signing, since many nodes may join at once."""

    @handles(GetRootCertificate)
    def get_root_certificate(self, _request: GetRootCertificate, turn: Turn[RootCertificate]) -> None:
        """Reply with the root certificates from this manager's local store. No leader is needed, because the caller
        verifies the certificates against the digest in its token.
        """
        self.answer_in_job(turn, self._read_root_certificate)

    @handles(JoinWithToken)
    def join(self, request: JoinWithToken, turn: Turn[IssuedCertificate]) -> None:
        """Admit a node that presents a join token."""
        self.answer_in_job(turn, self._join, request)

    @handles(RenewCertificate)
    def renew(self, request: RenewCertificate, turn: Turn[IssuedCertificate]) -> None:
        """Renew the certificate of the calling node."""
        self.answer_in_job(turn, self._issue_node_certificate, request.csr_pem, NodeId(turn.caller.node_id))

    @handles(RenewExpiredCertificate)
    def renew_expired(self, request: RenewExpiredCertificate, turn: Turn[IssuedCertificate]) -> None:
        """Renew an expired certificate. The request itself carries the proof of identity."""
        self.answer_in_job(turn, self._renew_expired_certificate, request, turn.caller)

    @handles(RetireCertificates)
    def retire(self, request: RetireCertificates, turn: Turn[None]) -> None:
        """Revoke the calling manager's older certificates."""
        self.answer_in_job(turn, self._revoke_older_certificates, request, turn.caller)

    # --- jobs: these wait for the store and change no actor state ---------------------------------------------------
    async def _read_root_certificate(self) -> RootCertificate:
        cluster = _require_cluster(await self._read_local_view())
        return RootCertificate(cluster.root_certificate, cluster.id)

    async def _join(self, request: JoinWithToken) -> IssuedCertificate:
        _validate_join_request(request)
        node_id = derive_node_id(request.nonce, _parse_csr_key(request.csr_pem))
        for _ in range(CERTIFICATE_RECORD_ATTEMPTS_MAX):
            view = await self._read_latest_view()
            cluster = _require_cluster(view)
            if node_id in cluster.removed_nodes:
                raise _make_denied_error(
                    f"node {node_id} was removed from this cluster: erase its state directory and join again"
                )
            if view.node(node_id) is not None:
                # This is a retry after a lost reply, as the nonce and key prove. Skip the token, which the first
                # attempt may have used up.
                return await self._issue_node_certificate(request.csr_pem, node_id)
            now = self._clock.now()
            role, tokens = redeem_join_token(request.token, cluster, now)
            if cluster.is_rehearsal:
                raise make_rehearsal_error("add nodes")
            pem = await self._sign_csr(cluster, request.csr_pem, node_id, role)
            stored = NODE_ROLES_BY_PEER_ROLE[role]
            spec = NodeSpec(request.labels, stored, Membership.ACCEPTED, request.availability)
            group: Transaction = (Create(record_certificate(Node(node_id, spec, stored, created_at=now), pem)),)
            if tokens != cluster.limited_tokens:
                # Consume the token in the same transaction, which fails if another join came first. So its last use
                # admits only one node.
                group = (*group, Update(evolve(cluster, limited_tokens=tokens)))
            (result,) = await self._store.ask(ProposeChanges((group,)), timeout_s=STORE_TIMEOUT_S)
            # If the root was rotated meanwhile, retry, or the new node would get a certificate from the old root.
            if result is None and _require_cluster(await self._read_local_view()).signing_root == cluster.signing_root:
                return IssuedCertificate(node_id, pem, cluster.trusted_roots, list_manager_addresses(view))
        raise SwarmError(ErrorCode.UNAVAILABLE, "too many nodes are joining with limited tokens at once; try again")

    async def _revoke_older_certificates(self, request: RetireCertificates, caller: Caller) -> None:
        node_id = NodeId(caller.node_id)
        try:
            since, serial = parse_validity(request.certificate_pem).not_before, parse_serial(request.certificate_pem)
        except CertificateError as error:
            raise SwarmError(ErrorCode.INVALID, str(error)) from None
        for _ in range(CERTIFICATE_RECORD_ATTEMPTS_MAX):
            view = await self._read_latest_view()
            cluster, node = _require_cluster(view), view.node(node_id)
            if node is None or node.certificate_serial != serial:
                raise SwarmError(ErrorCode.OUT_OF_DATE, "a newer certificate has been issued to this node")
            if not view.versions.supports(Feature.RETIRED_CERTIFICATES):
                text = "the old certificates cannot be revoked until every manager has been upgraded"
                raise SwarmError(ErrorCode.PRECONDITION, text)
            cutoffs = {
                id: cutoff for id, cutoff in cluster.certificates_since.items() if view.node(NodeId(id)) is not None
            }
            group: Transaction = (Update(evolve(cluster, certificates_since={**cutoffs, node_id: since})),)
            (result,) = await self._store.ask(ProposeChanges((group,)), timeout_s=STORE_TIMEOUT_S)
            if result is None:
                return
        raise SwarmError(
            ErrorCode.UNAVAILABLE,
            "could not revoke the old certificates because of concurrent changes to the cluster; try again",
        )

    async def _renew_expired_certificate(self, request: RenewExpiredCertificate, caller: Caller) -> IssuedCertificate:
        try:
            cluster = _require_cluster(await self._read_latest_view())
            peer = self._verify_expired_certificate(request, cluster, is_own=caller.is_local_actor)
            return await self._issue_node_certificate(request.csr_pem, NodeId(peer.node_id))
        except SwarmError as error:
            # Only this manager's own renewer may fall back to a provisional certificate, and only if there is no leader.
            if not caller.is_local_actor or error.code not in _NO_LEADER_ERROR_CODES:
                raise
        return await self._issue_provisional_certificate(request)

    async def _issue_provisional_certificate(self, request: RenewExpiredCertificate) -> IssuedCertificate:
        """Issue a provisional certificate to this manager itself, based on its local store. The certificate is not
        recorded in the cluster state, so it is short-lived.

        If all managers were down until their certificates expired, they cannot connect to each other to elect a leader.
        Provisional certificates let them connect, and the renewer then gets a regular certificate from the leader.
        """
        view = await self._read_local_view()
        cluster = _require_cluster(view)
        node = view.node(NodeId(self._verify_expired_certificate(request, cluster, is_own=True).node_id))
        if node is None or node.role is not Role.MANAGER:
            raise _make_denied_error(
                "this node is not a manager according to its local copy of the cluster state; " + _REJOIN_HINT
            )
        brief = evolve(
            cluster, settings=evolve(cluster.settings, certificate_expiry_s=PROVISIONAL_CERTIFICATE_LIFETIME_S)
        )
        pem = await self._sign_csr(brief, request.csr_pem, node.id, PeerRole.MANAGER)
        return IssuedCertificate(node.id, pem, cluster.trusted_roots, list_manager_addresses(view))

    def _verify_expired_certificate(self, request: RenewExpiredCertificate, cluster: Cluster, *, is_own: bool) -> Peer:
        # The grace period is limited so that the key of a discarded host cannot be used forever. This manager's own
        # certificate is exempt: the manager can sign any certificate anyway, and may hold the only copy of the cluster
        # state.
        grace_s = math.inf if is_own else EXPIRED_CERTIFICATE_GRACE_S
        try:
            peer = verify_chain(request.certificate_pem, cluster.trusted_roots, self._clock.now(), grace_s=grace_s)
            same_key = encode_csr_public_key(request.csr_pem) == encode_certificate_public_key(request.certificate_pem)
        except CertificateError as error:
            # A manager whose clock is far behind rejects even its own certificate, so the hint warns against deleting
            # the only copy of the cluster state.
            hint = f"{_REJOIN_HINT}, but only if another manager works: otherwise that directory holds the cluster"
            raise _make_denied_error(f"the certificate cannot be renewed: {error}; {hint}") from None
        if peer.valid_from < cluster.certificates_since.get(peer.node_id, 0.0):
            raise _make_denied_error(CERTIFICATE_REPLACED_MESSAGE)
        if peer.cluster_id != cluster.id:
            raise _make_denied_error(f"the certificate belongs to another cluster ({peer.cluster_id}); {_REJOIN_HINT}")
        if not same_key:
            raise _make_denied_error(
                "an expired certificate can only be renewed for the same key, but the request has a different key"
            )
        return peer

    async def _issue_node_certificate(self, csr_pem: bytes, node_id: NodeId) -> IssuedCertificate:
        """Issue a certificate to a known node, with the role that it has in the store. The certificate is recorded in
        the node object before it is returned.
        """
        for _ in range(CERTIFICATE_RECORD_ATTEMPTS_MAX):
            view = await self._read_latest_view()
            cluster = _require_cluster(view)
            node = view.node(node_id)
            if node is None:
                raise _make_denied_error(f"node {node_id} is not a member of this cluster; {_REJOIN_HINT}")
            if node.spec.membership is not Membership.ACCEPTED:
                raise _make_denied_error(f"node {node_id} has not been accepted into this cluster yet")
            pem = await self._sign_csr(cluster, csr_pem, node_id, PEER_ROLES[node.role])
            group: Transaction = (Update(record_certificate(node, pem)),)
            if (since := parse_validity(pem).not_before) < cluster.certificates_since.get(node_id, 0.0):
                # This leader's clock is behind an earlier leader's. Lower the cutoff so that the new certificate is not
                # rejected.
                group = (
                    *group,
                    Update(evolve(cluster, certificates_since={**cluster.certificates_since, node_id: since})),
                )
            (result,) = await self._store.ask(ProposeChanges((group,)), timeout_s=STORE_TIMEOUT_S)
            if result is None:
                return IssuedCertificate(node_id, pem, cluster.trusted_roots, list_manager_addresses(view))
            if result.code not in (RefusalCode.OUT_OF_DATE, RefusalCode.NOT_FOUND):
                raise SwarmError(ErrorCode.UNAVAILABLE, f"the certificate could not be recorded: {result.text}")
        raise SwarmError(
            ErrorCode.UNAVAILABLE,
            f"could not record the certificate of node {node_id} because of concurrent changes; try again",
        )

    async def _read_local_view(self) -> StoreView:
        """Return this manager's current view of the store. No leader is needed."""
        async with self._store.stream(WatchStore(), window=1) as store_changes:
            return (await store_changes.receive()).view

    async def _read_latest_view(self) -> StoreView:
        return await self._store.ask(ReadBarrier(), timeout_s=STORE_TIMEOUT_S)

    async def _sign_csr(self, cluster: Cluster, csr_pem: bytes, node_id: NodeId, role: PeerRole) -> bytes:
        await self._signing_queue.wait_for_turn()
        _parse_csr_key(csr_pem)
        serial = self._entropy.bytes(SERIAL_RANDOM_BYTES)
        return await issue_certificate(cluster, csr_pem, node_id, role, self._clock.now(), serial, self._ask)


def derive_node_id(nonce: str, key: bytes) -> NodeId:
    """Derive the ID of a joining node from its nonce and key. Every retry yields the same ID, and the node cannot
    choose it.
    """
    digest = hashlib.sha256(b"swarm node id\0" + nonce.encode() + b"\0" + key).digest()
    return NodeId(id_from_bytes(digest[:ID_RANDOM_BYTES]))


def record_certificate(node: Node, pem: bytes) -> Node:
    """Return the node updated with this certificate's serial and expiry. If an earlier certificate expires later, that
    expiry is kept.
    """
    end = max(node.certificate_expires_at, Instant(parse_validity(pem).not_after))
    return evolve(node, certificate_serial=parse_serial(pem), certificate_expires_at=end)


def _require_cluster(view: StoreView) -> Cluster:
    if view.cluster is None:
        raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster is being created; try again in a moment")
    return view.cluster


def _parse_csr_key(csr_pem: bytes) -> bytes:
    try:
        return encode_csr_public_key(csr_pem)
    except CertificateError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None


def _validate_join_request(request: JoinWithToken) -> None:
    if not NONCE_LENGTH_MIN <= len(request.nonce) <= NONCE_LENGTH_MAX:
        raise SwarmError(
            ErrorCode.INVALID, f"the join nonce must have {NONCE_LENGTH_MIN} to {NONCE_LENGTH_MAX} characters"
        )
    if len(request.labels) > LABELS_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a node may have at most {LABELS_MAX} labels")
    for key, value in request.labels.items():
        if not key or len(key.encode()) + len(value.encode()) > LABEL_BYTES_MAX:
            raise SwarmError(
                ErrorCode.INVALID,
                f"invalid label {key[:40]!r}: the key must not be empty, and the key and value together must not "
                f"exceed {LABEL_BYTES_MAX} bytes",
            )


def _make_denied_error(text: str) -> SwarmError:
    return SwarmError(ErrorCode.DENIED, text)


def parse_join_token(text: str) -> JoinToken:
    """Parse a join token supplied by a user. Raise INVALID with the reason if it is malformed."""
    try:
        return parse_token(text)
    except TokenError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None


def redeem_join_token(text: str, cluster: Cluster, now: Instant) -> tuple[PeerRole, tuple[LimitedToken, ...]]:
    """Redeem a join token. Return the role that the token grants, and the cluster's limited join tokens, updated to
    account for this use.

    Raise INVALID if the token is malformed, or DENIED if it is not accepted. The error message says what to do.
    """
    token = parse_join_token(text)
    role = match_token_role(token, worker=cluster.tokens.worker, manager=cluster.tokens.manager)
    if role is not None:
        return role, cluster.limited_tokens
    try:
        check_token_matches_root(token, cluster.root_certificate)
    except TokenError as error:
        raise _make_denied_error(str(error)) from None
    limited = find_valid_token(hash_token_secret(token), cluster.limited_tokens, now)
    if limited is not None:
        return PEER_ROLES[limited.role], consume_token(limited, cluster.limited_tokens, now)
    raise _make_denied_error(
        "this join token is not valid: it has expired, was used up, removed or rotated, or it was mistyped; "
        "print a valid one with `swarm token worker` or `swarm token manager` on a manager",
    )
