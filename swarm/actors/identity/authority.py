"""The actor `ca`: hands out the trust roots, admits machines by token, and renews certificates.

It keeps no session and no state. A joining machine's node ID is computed from its nonce and its key. So a repeated join
finds the node that the first attempt created, on this leader or the next. Every certificate is recorded in the node's
object through Raft, so only a leader can issue one. A request never chooses its role: for a new node the token decides
it, for a known node the store.

Peers without a certificate may join (proved by a token), renew an expired certificate (proved by it and its key), and
read the public roots. Errors say what to do and never repeat a secret.
"""

from __future__ import annotations

import hashlib

from attrs import evolve

from swarm.actors.store.messages import ProposeChanges, ReadBarrier, WatchStore
from swarm.ca.certificates import (
    SERIAL_RANDOM_BYTES,
    CertificateError,
    certificate_key_bytes,
    request_key_bytes,
    serial_of,
    validity_of,
    verify_chain,
)
from swarm.ca.identity import Peer, PeerRole
from swarm.ca.renewal import EXPIRED_GRACE_S
from swarm.ca.tokens import JoinToken, TokenError, check_root, parse_token, role_for, secret_digest
from swarm.model.changes import Create, Group, RefusalCode, Update
from swarm.model.ids import ID_RANDOM_BYTES, Instant, NodeId, id_from_bytes
from swarm.model.limited_tokens import LimitedToken, after_use, token_with
from swarm.model.objects import Cluster, Node
from swarm.model.specs import NodeSpec
from swarm.model.states import Membership, Role
from swarm.model.store.view import StoreView
from swarm.model.versions import RETIRED_CERTIFICATES
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.passes import PassQueue
from swarm.runtime.ref import Caller, Ref
from swarm.runtime.turn import Turn
from swarm.wire.authorize import REPLACED
from swarm.wire.messages.ca import (
    GetRootCertificate,
    IssuedCertificate,
    JoinWithToken,
    RenewCertificate,
    RenewExpired,
    RetireCertificates,
    RootCertificate,
)
from swarm.wire.signer import Ask, issue

STORE_TIMEOUT_S = 10.0
"""Seconds for one commit. A cluster without a quorum answers UNAVAILABLE instead of letting a joining machine wait."""
RECORD_ATTEMPTS = 8
"""A node's object may change between reading and writing it. More changes than this in a row are not a coincidence."""
NONCE_LENGTH_MIN = 16
NONCE_LENGTH_MAX = 128
PROVISIONAL_EXPIRY_S = 3600.0
"""Seconds: long enough to elect a leader and get a renewal from it."""
_NO_LEADER = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT})
_JOIN_AGAIN = "to bring the machine back, erase its state directory and join it again with a token"
LABELS_MAX = 64
LABEL_BYTES_MAX = 512
"""Bytes of a key and its value together. A token should let in a machine, not megabytes of labels that every manager
stores."""

PEER_ROLES = {Role.WORKER: PeerRole.WORKER, Role.MANAGER: PeerRole.MANAGER}
STORED_ROLES = {peer: role for role, peer in PEER_ROLES.items()}


class CertificateAuthority(Actor):
    """The actor `ca` of a manager. Any manager returns the roots; joins and renewals succeed only on the leader."""

    def __init__(self, store: Ref, clock: Clock, entropy: Entropy, ask: Ask) -> None:
        self._store = store
        self._ask = ask
        self._clock = clock
        self._entropy = entropy
        self._line = PassQueue()
        """For signatures: many machines may join at once."""

    @on(GetRootCertificate)
    def root_certificate(self, _request: GetRootCertificate, turn: Turn[RootCertificate]) -> None:
        """The roots from this manager's own copy. That needs no leader, and the caller checks them by its token's
        digest."""
        self.answer_in_job(turn, self._root_certificate)

    @on(JoinWithToken)
    def join(self, request: JoinWithToken, turn: Turn[IssuedCertificate]) -> None:
        """Admit a machine by its token."""
        self.answer_in_job(turn, self._join, request)

    @on(RenewCertificate)
    def renew(self, request: RenewCertificate, turn: Turn[IssuedCertificate]) -> None:
        """Renew the certificate of the calling node."""
        self.answer_in_job(turn, self._issue, request.csr_pem, NodeId(turn.caller.node_id))

    @on(RenewExpired)
    def renew_expired(self, request: RenewExpired, turn: Turn[IssuedCertificate]) -> None:
        """Renew an expired certificate, which the request proves."""
        self.answer_in_job(turn, self._renew_expired, request, turn.caller)

    @on(RetireCertificates)
    def retire(self, request: RetireCertificates, turn: Turn[None]) -> None:
        """Refuse the older certificates of the calling manager."""
        self.answer_in_job(turn, self._retire, request, turn.caller)

    # --- jobs: these wait for the store and touch no field ----------------------------------------------------------
    async def _root_certificate(self) -> RootCertificate:
        cluster = _cluster_of(await self._own_copy())
        return RootCertificate(cluster.root_certificate, cluster.id)

    async def _join(self, request: JoinWithToken) -> IssuedCertificate:
        _check_shape(request)
        node_id = node_id_for(request.nonce, _requested_key(request.csr_pem))
        for _ in range(RECORD_ATTEMPTS):
            view = await self._read()
            cluster = _cluster_of(view)
            if node_id in cluster.removed_nodes:
                raise _denied(f"node {node_id} was removed from this cluster: erase its state directory and join again")
            if view.node(node_id) is not None:
                # Its answer was lost. The nonce and the key prove that; its token may have ended with the first use.
                return await self._issue(request.csr_pem, node_id)
            now = self._clock.now()
            role, tokens = admit(request.token, cluster, now)
            pem = await self._sign(cluster, request.csr_pem, node_id, role)
            stored = STORED_ROLES[role]
            spec = NodeSpec(request.labels, stored, Membership.ACCEPTED, request.availability)
            group: Group = (Create(with_certificate(Node(node_id, spec, stored, created_at=now), pem)),)
            if tokens != cluster.limited_tokens:
                # In one commit, refused if another join was first: the last use lets in one machine.
                group = (*group, Update(evolve(cluster, limited_tokens=tokens)))
            (result,) = await self._store.ask(ProposeChanges((group,)), timeout_s=STORE_TIMEOUT_S)
            # A root that is replaced at this moment would leave the newcomer with a certificate of the old one.
            if result is None and _cluster_of(await self._own_copy()).signing_root == cluster.signing_root:
                return IssuedCertificate(node_id, pem, cluster.trusted_roots, _addresses(view))
        raise SwarmError(ErrorCode.UNAVAILABLE, "too many machines join with limited tokens at once; try again")

    async def _retire(self, request: RetireCertificates, caller: Caller) -> None:
        node_id = NodeId(caller.node_id)
        try:
            since, serial = validity_of(request.certificate_pem).not_before, serial_of(request.certificate_pem)
        except CertificateError as error:
            raise SwarmError(ErrorCode.INVALID, str(error)) from None
        for _ in range(RECORD_ATTEMPTS):
            view = await self._read()
            cluster, node = _cluster_of(view), view.node(node_id)
            if node is None or node.certificate_serial != serial:
                raise SwarmError(ErrorCode.OUT_OF_DATE, "another certificate was issued to this node since")
            if any(each.manager and each.description.version < RETIRED_CERTIFICATES for each in view.nodes()):
                text = "its old certificates count until every manager has been upgraded"
                raise SwarmError(ErrorCode.PRECONDITION, text)
            known = {id: at for id, at in cluster.certificates_since.items() if view.node(NodeId(id)) is not None}
            group: Group = (Update(evolve(cluster, certificates_since={**known, node_id: since})),)
            (result,) = await self._store.ask(ProposeChanges((group,)), timeout_s=STORE_TIMEOUT_S)
            if result is None:
                return
        raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster changes too fast to record this; try again")

    async def _renew_expired(self, request: RenewExpired, caller: Caller) -> IssuedCertificate:
        try:
            cluster = _cluster_of(await self._read())
            peer = self._check_expired(request, cluster)
            return await self._issue(request.csr_pem, NodeId(peer.node_id))
        except SwarmError as error:
            if not caller.is_local_actor or error.code not in _NO_LEADER:
                raise
        return await self._issue_provisional(request)

    async def _issue_provisional(self, request: RenewExpired) -> IssuedCertificate:
        """A certificate for this manager itself, from its own copy of the store. It is not recorded, and therefore
        short-lived.

        When all managers were off until their certificates expired, none of them can reach another to elect a leader.
        With this certificate they can, and the renewer then asks the leader in the ordinary way.
        """
        view = await self._own_copy()
        cluster = _cluster_of(view)
        node = view.node(NodeId(self._check_expired(request, cluster).node_id))
        if node is None or node.role is not Role.MANAGER:
            raise _denied("this node is not a manager according to its own copy of the store; " + _JOIN_AGAIN)
        brief = evolve(cluster, settings=evolve(cluster.settings, certificate_expiry_s=PROVISIONAL_EXPIRY_S))
        pem = await self._sign(brief, request.csr_pem, node.id, PeerRole.MANAGER)
        return IssuedCertificate(node.id, pem, cluster.trusted_roots, _addresses(view))

    def _check_expired(self, request: RenewExpired, cluster: Cluster) -> Peer:
        try:
            peer = verify_chain(
                request.certificate_pem, cluster.trusted_roots, self._clock.now(), grace_s=EXPIRED_GRACE_S
            )
            same_key = request_key_bytes(request.csr_pem) == certificate_key_bytes(request.certificate_pem)
        except CertificateError as error:
            raise _denied(f"the certificate cannot be renewed: {error}; {_JOIN_AGAIN}") from None
        if peer.valid_from < cluster.certificates_since.get(peer.node_id, 0.0):
            raise _denied(REPLACED)
        if peer.cluster_id != cluster.id:
            raise _denied(f"the certificate belongs to another cluster ({peer.cluster_id}); {_JOIN_AGAIN}")
        if not same_key:
            raise _denied(
                "an expired certificate is only renewed for the same key, and the request has a different one"
            )
        return peer

    async def _issue(self, csr_pem: bytes, node_id: NodeId) -> IssuedCertificate:
        """A certificate for a known node, with its role in the store. It is recorded in the node before it is
        returned."""
        for _ in range(RECORD_ATTEMPTS):
            view = await self._read()
            cluster = _cluster_of(view)
            node = view.node(node_id)
            if node is None:
                raise _denied(f"node {node_id} is not, or no longer, in this cluster; {_JOIN_AGAIN}")
            if node.spec.membership is not Membership.ACCEPTED:
                raise _denied(f"node {node_id} was not accepted into this cluster yet")
            pem = await self._sign(cluster, csr_pem, node_id, PEER_ROLES[node.role])
            group: Group = (Update(with_certificate(node, pem)),)
            if (since := validity_of(pem).not_before) < cluster.certificates_since.get(node_id, 0.0):
                # This leader's clock is behind that of an earlier one. The node must be able to use what it gets.
                group = (
                    *group,
                    Update(evolve(cluster, certificates_since={**cluster.certificates_since, node_id: since})),
                )
            (result,) = await self._store.ask(ProposeChanges((group,)), timeout_s=STORE_TIMEOUT_S)
            if result is None:
                return IssuedCertificate(node_id, pem, cluster.trusted_roots, _addresses(view))
            if result.code not in (RefusalCode.OUT_OF_DATE, RefusalCode.NOT_FOUND):
                raise SwarmError(ErrorCode.UNAVAILABLE, f"the certificate could not be recorded: {result.text}")
        raise SwarmError(ErrorCode.UNAVAILABLE, f"node {node_id} changes too fast to record its certificate; try again")

    async def _own_copy(self) -> StoreView:
        """This manager's present copy of the store, which needs no leader."""
        async with self._store.stream(WatchStore(), window=1) as inlet:
            return (await inlet.receive()).view

    async def _read(self) -> StoreView:
        return await self._store.ask(ReadBarrier(), timeout_s=STORE_TIMEOUT_S)

    async def _sign(self, cluster: Cluster, csr_pem: bytes, node_id: NodeId, role: PeerRole) -> bytes:
        await self._line.turn()
        _requested_key(csr_pem)
        serial = self._entropy.bytes(SERIAL_RANDOM_BYTES)
        return await issue(cluster, csr_pem, node_id, role, self._clock.now(), serial, self._ask)


def node_id_for(nonce: str, key: bytes) -> NodeId:
    """The ID of the node that joins with this nonce and key. It is the same for every repetition, and cannot be chosen
    freely."""
    digest = hashlib.sha256(b"swarm node id\0" + nonce.encode() + b"\0" + key).digest()
    return NodeId(id_from_bytes(digest[:ID_RANDOM_BYTES]))


def with_certificate(node: Node, pem: bytes) -> Node:
    """The node's record with this certificate. If an earlier one is valid for longer, its end is kept."""
    end = max(node.certificate_expires_at, Instant(validity_of(pem).not_after))
    return evolve(node, certificate_serial=serial_of(pem), certificate_expires_at=end)


def _cluster_of(view: StoreView) -> Cluster:
    if view.cluster is None:
        raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster is being created; try again in a moment")
    return view.cluster


def _addresses(view: StoreView) -> tuple[str, ...]:
    """Those of the managers. They are read last, after any wait: a node wants the newest."""
    return tuple(sorted(node.manager.address for node in view.nodes() if node.manager is not None))


def _requested_key(csr_pem: bytes) -> bytes:
    try:
        return request_key_bytes(csr_pem)
    except CertificateError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None


def _check_shape(request: JoinWithToken) -> None:
    if not NONCE_LENGTH_MIN <= len(request.nonce) <= NONCE_LENGTH_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a join's nonce has {NONCE_LENGTH_MIN} to {NONCE_LENGTH_MAX} characters")
    if len(request.labels) > LABELS_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a node has {LABELS_MAX} labels at most")
    for key, value in request.labels.items():
        if not key or len(key.encode()) + len(value.encode()) > LABEL_BYTES_MAX:
            raise SwarmError(ErrorCode.INVALID, f"a label has a key, and {LABEL_BYTES_MAX} bytes at most: {key[:40]!r}")


def _denied(text: str) -> SwarmError:
    return SwarmError(ErrorCode.DENIED, text)


def token_in(text: str) -> JoinToken:
    """The token that somebody has typed. INVALID says what is wrong with it."""
    try:
        return parse_token(text)
    except TokenError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None


def admit(text: str, cluster: Cluster, now: Instant) -> tuple[PeerRole, tuple[LimitedToken, ...]]:
    """The role that the token gives, and the cluster's limited tokens after this use.

    DENIED, or INVALID for a malformed token, says what to do.
    """
    token = token_in(text)
    role = role_for(token, worker=cluster.tokens.worker, manager=cluster.tokens.manager)
    if role is not None:
        return role, cluster.limited_tokens
    try:
        check_root(token, cluster.root_certificate)
    except TokenError as error:
        raise _denied(str(error)) from None
    limited = token_with(secret_digest(token), cluster.limited_tokens, now)
    if limited is not None:
        return PEER_ROLES[limited.role], after_use(limited, cluster.limited_tokens, now)
    raise _denied(
        "this join token is not valid: it has expired, was used up, removed or rotated, or it was mistyped; "
        "print a valid one with `swarm token worker` or `swarm token manager` on a manager",
    )
