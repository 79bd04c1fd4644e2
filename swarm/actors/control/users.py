"""The `people` actor: manages the users who may access the cluster from their own machines, and their certificates.

A login token belongs to one user and logs in one machine. The managers store only its digest. The machine generates its
own key. An access token is reusable, and is exchanged for a certificate by every command (`plan/access/tokens.py`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from attrs import astuple, evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control.credential_usage import CredentialUsageRecorder
from swarm.actors.control.requests import COMMIT_TIMEOUT_S, OperatorApiActor, ReplyBuilder
from swarm.actors.control.ssh_accounts import check_ssh_accounts
from swarm.actors.control.user_permissions import format_role
from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.ca.certificates import SERIAL_RANDOM_BYTES, CertificateError, parse_peer
from swarm.ca.identity import TOKEN_CREDENTIAL_PREFIX, PeerRole
from swarm.ca.tokens import (
    SECRET_RANDOM_BYTES,
    TokenError,
    check_token_matches_root,
    generate_token,
    hash_token_secret,
    parse_token,
)
from swarm.model.changes import Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Cluster
from swarm.model.rules import validate
from swarm.model.ssh_keys import compute_fingerprint
from swarm.model.store.node_names import format_author_name
from swarm.model.store.view import StoreView
from swarm.model.text.list_flags import describe_removed_items
from swarm.model.text.quote import quote_input
from swarm.model.users import AccessToken, CredentialUse, Quota, User, UserRole, find_user_name_problem, is_in_stack
from swarm.plan.access import detached_tasks
from swarm.plan.access.credential_usage import apply_use, apply_uses, select_uses_to_store
from swarm.plan.access.ssh_keys import add_ssh_keys, describe_key_changes
from swarm.plan.access.tokens import authenticate_access_token, create_access_token, revoke_access_tokens
from swarm.plan.nodes.manager_addresses import list_manager_addresses
from swarm.plan.ownership import resolve_user
from swarm.plan.quotas import compute_user_usage
from swarm.plan.requests.lookup import require_cluster
from swarm.plan.requests.refusals import LOGIN_REVOKED_MESSAGE, format_quota_limits
from swarm.plan.user_logins import accept_login, needs_invitation, revoke_credentials
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.users import (
    CheckSshAccounts,
    CreateAccessToken,
    CreatedAccessToken,
    CredentialView,
    ExchangeAccessToken,
    GetCredentialUses,
    Invitation,
    ListUsers,
    LogIn,
    RecordCredentialUses,
    RemoveUsers,
    RenewLogin,
    RevokeAccessTokens,
    SshAccountView,
    SshKeyView,
    UserCertificate,
    UserView,
    WhoAmI,
    WriteUser,
)
from swarm.wire.signer import ExternalCaPost, issue_certificate

USERS_MAX = 1_000
"""The maximum number of users. All users are stored in the cluster object, which is rewritten on each login."""
STACKS_PER_USER_MAX = 100
QUOTA_VALUE_MAX = (1 << 63) - 1
CERTIFICATE_LIFETIME_S = 30 * 86400.0
"""The lifetime of a user certificate in seconds. An active client renews its certificate long before it expires."""
TOKEN_LIFETIME_MIN_S = 60.0
TOKEN_LIFETIME_MAX_S = 30 * 86400.0
LOGIN_ATTEMPTS_MAX = 8
"""The maximum number of attempts to record a login. An attempt fails if the cluster object changes between the read and
the write.
"""
EXCHANGE_READ_TIMEOUT_S = 2.0
"""Seconds to wait for the latest cluster state before an access token is checked against this manager's own state."""
INVALID_TOKEN_MESSAGE = (
    "this login token is not valid: it was already used, has expired, or was mistyped; an admin can create a "
    "new one with `swarm user invite NAME`"
)


class UsersApi(OperatorApiActor):
    """The user management API actor. Handles the messages in `swarm/wire/messages/users.py`."""

    def __init__(
        self, manager: ManagerContext, post_to_external_ca: ExternalCaPost, usage: CredentialUsageRecorder
    ) -> None:
        super().__init__(manager)
        self._post_to_external_ca = post_to_external_ca
        self._usage = usage

    async def on_start(self) -> None:
        self.job(self._usage.store_uses_forever)

    # --- for admins ------------------------------------------------------------------------------------------------
    @handles(WriteUser)
    def write(self, request: WriteUser, turn: Turn[Invitation]) -> None:
        """Create or update a user."""

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[Invitation]]:
            cluster, now = require_cluster(view), self._clock.now()
            user = apply_user_request(cluster.people, request, now, format_author_name(view, self._get_author(turn)))
            token = ""
            if request.revokes:
                user = revoke_credentials(user, now)  # also the tokens, which a stolen login may have created
            if request.invites:
                check_token_lifetime(request.expires_s)
                user, token = issue_login_token(cluster, user, now + request.expires_s, self._manager.entropy)
            group = _build_user_transaction(cluster, user)
            group += detached_tasks.stop_tasks_of_changed_user(view, user, is_revoked=request.revokes)
            warnings = tuple(describe_stack_overlaps(view, user, request.stacks or ()))
            warnings += tuple(describe_key_changes(cluster.people, user))
            if not request.is_new:
                warnings += tuple(describe_lost_settings(require_user(cluster.people, user.name), user))
            address = self._manager.get_advertise_address()
            changes_keys = user.ssh_keys != next((it.ssh_keys for it in cluster.people if it.name == user.name), ())
            return group, lambda after: Invitation(
                describe_user(after, user, now), token, address, warnings, changes_keys
            )

        self._serve_write(turn, decide)

    @handles(ListUsers)
    def list(self, request: ListUsers, turn: Turn[tuple[UserView, ...]]) -> None:

        async def describe_users() -> tuple[UserView, ...]:
            view, users = await self._read_users_with_usage()
            now = self._clock.now()
            return tuple([describe_user(view, user, now) for user in sorted(users, key=lambda user: user.name)])

        self.answer_in_job(turn, describe_users)

    @handles(CheckSshAccounts)
    def check_accounts(self, request: CheckSshAccounts, turn: Turn[tuple[SshAccountView, ...]]) -> None:
        self.answer_in_job(turn, check_ssh_accounts, self._manager)

    @handles(RemoveUsers)
    def remove(self, request: RemoveUsers, turn: Turn[tuple[UserView, ...]]) -> None:

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[tuple[UserView, ...]]]:
            cluster = require_cluster(view)
            removed_users = [require_user(cluster.people, name) for name in dict.fromkeys(request.names)]
            remaining = tuple([user for user in cluster.people if user not in removed_users])
            removed = tuple([build_user_view(user, self._clock.now()) for user in removed_users])
            stops = [stop for user in removed for stop in detached_tasks.stop_tasks_of_removed_user(view, user.name)]
            return (Update(evolve(cluster, people=remaining)), *stops), lambda after: removed

        self._serve_write(turn, decide)

    # --- for all users ----------------------------------------------------------------------------------------------
    @handles(WhoAmI)
    def who_am_i(self, request: WhoAmI, turn: Turn[UserView]) -> None:
        """Return the caller's own user record, including role and permissions."""
        name = turn.caller.node_id

        async def describe_caller() -> UserView:
            view, users = await self._read_users_with_usage()
            return describe_user(view, require_user(users, name), self._clock.now())

        self.answer_in_job(turn, describe_caller)

    async def _read_users_with_usage(self) -> tuple[StoreView, tuple[User, ...]]:
        """Return the latest view, and its users with the uses that the managers have not stored yet."""
        uses = await self._usage.gather_uses()
        view = await self._read_latest_view()
        return view, apply_uses(require_cluster(view).people, uses)

    @handles(LogIn)
    def log_in(self, request: LogIn, turn: Turn[UserCertificate]) -> None:
        """Exchange a login token for a certificate."""
        self.answer_in_job(turn, self._log_in, request)

    async def _log_in(self, request: LogIn) -> UserCertificate:
        """Issue a user certificate and consume the login token. The transaction leaves all other users unchanged."""
        for _ in range(LOGIN_ATTEMPTS_MAX):
            view = await self._read_latest_view()
            cluster, can_record = require_cluster(view), view.versions.supports(Feature.ACCESS_TOKENS)
            user = authenticate_token(cluster, request.token, self._clock.now())
            answer = await self._issue_certificate(cluster, request.csr_pem, user)
            peer = parse_peer(answer.pem)
            valid_from, expires_at = Instant(peer.valid_from), Instant(peer.expires_at)
            after = accept_login(user, peer.credential, valid_from, can_exempt=can_record)
            if can_record:
                use = CredentialUse(user.name, peer.credential, self._clock.now(), valid_from, expires_at)
                after = apply_use(after, use)
            (refusal,) = await self._store.ask(
                ProposeChanges((_build_user_transaction(cluster, after),)), timeout_s=COMMIT_TIMEOUT_S
            )
            if refusal is None:  # the version check makes the token single-use, even under concurrent logins
                return answer
        raise SwarmError(
            ErrorCode.UNAVAILABLE, "could not record this login because of concurrent changes to the cluster; try again"
        )

    @handles(RenewLogin)
    def renew(self, request: RenewLogin, turn: Turn[UserCertificate]) -> None:
        name = turn.caller.node_id
        cutoff = _find_cutoff(self._local_view(), name)

        async def issue_renewal() -> UserCertificate:
            view = await self._read_latest_view()
            _check_cutoff_unchanged(view, name, cutoff)
            cluster = require_cluster(view)
            return await self._issue_certificate(cluster, request.csr_pem, require_user(cluster.people, name))

        self.answer_in_job(turn, issue_renewal)

    # --- access tokens -----------------------------------------------------------------------------------------------
    @handles(CreateAccessToken)
    def create_token(self, request: CreateAccessToken, turn: Turn[CreatedAccessToken]) -> None:

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[CreatedAccessToken]]:
            cluster, author = require_cluster(view), format_author_name(view, self._get_author(turn))
            if turn.caller.role == PeerRole.PERSON.value:
                _check_cutoff_unchanged(view, turn.caller.node_id, cutoff)
            user, text = create_access_token(
                cluster,
                require_user(cluster.people, request.name),
                request.expires_s,
                request.description,
                author,
                self._clock.now(),
                self._manager.entropy.bytes(SECRET_RANDOM_BYTES),
            )
            token = _build_token_view(user.access_tokens[-1])
            created = CreatedAccessToken(text, token, list_manager_addresses(view), bool(user.ssh_keys))
            return _build_user_transaction(cluster, user), lambda after: created

        cutoff = _find_cutoff(self._local_view(), turn.caller.node_id)
        self._serve_write(turn, decide)

    @handles(RevokeAccessTokens)
    def revoke_tokens(self, request: RevokeAccessTokens, turn: Turn[tuple[str, ...]]) -> None:

        def decide(view: StoreView) -> tuple[tuple[str, ...], Transaction]:
            cluster = require_cluster(view)
            user, revoked = revoke_access_tokens(require_user(cluster.people, request.name), request.ids)
            # Refuse --keep-tasks from an access token. Otherwise a thief could revoke the stolen token and leave its
            # tasks running, and no later revocation would stop them.
            if request.keeps_tasks and turn.caller.credential.startswith(TOKEN_CREDENTIAL_PREFIX):
                hint = {"hint": "run the command from a login, or on a manager"}
                raise SwarmError(ErrorCode.DENIED, "--keep-tasks cannot be used with an access token", hint)
            stops = () if request.keeps_tasks else detached_tasks.stop_tasks_of_tokens(view, user.name, revoked)
            return revoked, (*_build_user_transaction(cluster, user), *stops)

        self._write_and_return(turn, decide)

    @handles(ExchangeAccessToken)
    def exchange_token(self, request: ExchangeAccessToken, turn: Turn[UserCertificate]) -> None:
        """Issue a certificate for an access token. Nothing is written, so parallel runners do not conflict."""

        async def issue_token_certificate() -> UserCertificate:
            # The barrier lets a follower see a new token. Without a leader, a token can still do what a login can.
            with suppress(SwarmError):
                await self._store.ask(ReadBarrier(), timeout_s=EXCHANGE_READ_TIMEOUT_S)
            cluster = require_cluster(self._local_view())
            user, token = authenticate_access_token(cluster.people, request.token, self._clock.now())
            return await self._issue_certificate(cluster, request.csr_pem, user, token.id)

        self.answer_in_job(turn, issue_token_certificate)

    # --- for other managers ------------------------------------------------------------------------------------------
    @handles(GetCredentialUses)
    def get_uses(self, request: GetCredentialUses, turn: Turn[tuple[CredentialUse, ...]]) -> tuple[CredentialUse, ...]:
        return self._usage.list_uses()

    @handles(RecordCredentialUses)
    def record_uses(self, request: RecordCredentialUses, turn: Turn[None]) -> None:
        """Store the uses that another manager has not already stored."""

        async def decide(view: StoreView) -> tuple[Transaction, None]:
            cluster = require_cluster(view)
            uses = select_uses_to_store(cluster.people, request.uses)
            if not uses or not view.versions.supports(Feature.ACCESS_TOKENS):
                return (), None
            return (Update(evolve(cluster, people=apply_uses(cluster.people, uses))),), None

        self.answer_in_job(turn, self._commit_with_retry, decide, None)

    async def _issue_certificate(
        self, cluster: Cluster, csr_pem: bytes, user: User, token_id: str = ""
    ) -> UserCertificate:
        settings = evolve(cluster.settings, certificate_expiry_s=CERTIFICATE_LIFETIME_S)
        issuer = evolve(cluster, settings=settings, certificates_since={user.name: user.since})
        serial, now = self._manager.entropy.bytes(SERIAL_RANDOM_BYTES), self._clock.now()
        try:
            pem = await issue_certificate(
                issuer, csr_pem, NodeId(user.name), PeerRole.PERSON, now, serial, self._post_to_external_ca, token_id
            )
        except CertificateError as error:
            raise SwarmError(ErrorCode.INVALID, str(error)) from None
        managers = list_manager_addresses(self._local_view())
        return UserCertificate(user.name, pem, cluster.trusted_roots, cluster.id, managers)


# --- decisions -------------------------------------------------------------------------------------------------------
def apply_user_request(users: Sequence[User], request: WriteUser, now: Instant, author: str) -> User:
    """Return the user as created or updated by the request. Raises EXISTS, NOT_FOUND or INVALID."""
    existing = next((user for user in users if user.name == request.name), None)
    if request.is_new:
        if existing is not None:
            hint = {"hint": f"change the user's permissions with `swarm user update {request.name}`"}
            raise SwarmError(ErrorCode.EXISTS, f"user {request.name} already exists", hint)
        if problem := find_user_name_problem(request.name):
            raise SwarmError(ErrorCode.INVALID, problem)
        if len(users) >= USERS_MAX:
            raise SwarmError(ErrorCode.PRECONDITION, f"the cluster already has {USERS_MAX} users, which is the maximum")
        existing = User(request.name, since=now, created_at=now, created_by=author)
    user = existing or require_user(users, request.name)
    user = evolve(
        user,
        access=user.access if request.access is None else request.access,
        stacks=user.stacks if request.stacks is None else tuple(dict.fromkeys(request.stacks)),
        has_power=user.has_power if request.has_power is None else request.has_power,
    )
    user = _apply_quota(user, request.quota)
    if request.removes_ssh_keys or request.revokes:  # A stolen laptop has the key as well as the login.
        user = evolve(user, ssh_keys=())
    user = add_ssh_keys(users, user, request.ssh_keys)
    if len(user.stacks) > STACKS_PER_USER_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a user can have at most {STACKS_PER_USER_MAX} stacks")
    for stack in request.stacks or ():
        if wrong := validate.find_name_problem(stack, "stack"):
            raise SwarmError(ErrorCode.INVALID, wrong, {"hint": "add --stack NAME, once per stack"})
    if user.access is UserRole.DEPLOYER and not user.stacks:
        hint = {"hint": "add --stack NAME, once per stack, or use --role admin for full access"}
        raise SwarmError(
            ErrorCode.INVALID,
            f"{user.name} would not be able to deploy anything: a deployer must have at least one stack",
            hint,
        )
    if user.access is not UserRole.DEPLOYER and (user.stacks or user.has_power):
        text = f"--stack and --allow-power apply only to deployers, but {user.name} is {format_role(user.access)}"
        raise SwarmError(ErrorCode.INVALID, text, {"hint": 'to remove these settings, add --stack "" --no-allow-power'})
    return user


def _apply_quota(user: User, quota: Quota | None) -> User:
    """Return the user with the requested quota applied. Only deployers can have a quota."""
    if quota == Quota() or (quota is None and user.access is not UserRole.DEPLOYER):
        return evolve(user, quota=None)
    if quota is None:
        return user
    if user.access is not UserRole.DEPLOYER:
        raise SwarmError(
            ErrorCode.INVALID, f"--quota applies only to deployers, but {user.name} is {format_role(user.access)}"
        )
    if not all(most is None or 0 <= most <= QUOTA_VALUE_MAX for most in astuple(quota)):
        raise SwarmError(ErrorCode.INVALID, f"each quota limit must be between 0 and {QUOTA_VALUE_MAX}")
    return evolve(user, quota=quota)


def describe_lost_settings(before: User, after: User) -> Iterator[str]:
    """Yield warnings that name the stacks and the quota limits that an update has removed."""
    stacks, limits = {*map(str.casefold, after.stacks)}, format_quota_limits(after.quota)
    lost = {
        "--stack": [stack for stack in before.stacks if stack.casefold() not in stacks],
        "--quota": [text for key, text in format_quota_limits(before.quota).items() if key not in limits],
    }
    for flag, items in lost.items():
        if after.access is UserRole.DEPLOYER:
            yield from describe_removed_items(flag, items, ())
        elif items:
            yield f"{flag} applies only to deployers; removed: {', '.join(items)}"


def describe_stack_overlaps(view: StoreView, user: User, stacks: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each of the user's requested stacks that overlaps another stack. A grant of `shop` also
    covers the stack `shop_blog`, unless that stack has a recorded creator.
    """
    others = [
        (stack, f" of {other_user.name}")
        for other_user in require_cluster(view).people
        if other_user.name != user.name
        for stack in other_user.stacks
    ]
    labels = {service.spec.labels.get(STACK_LABEL, "") for service in view.services()} if stacks else set()
    others += [(label, "") for label in sorted(labels - {"", *(stack for stack, _ in others)})]
    for stack in stacks:
        for other, owner in others:
            if other.casefold() in map(str.casefold, user.stacks):
                continue
            longer = max(stack, other, key=len)
            if any(found.created_by for found in view.stacks.list_ignoring_case(longer)):
                continue
            if is_in_stack(other, stack):
                yield f"stack {stack} includes stack {other}{owner}, so {user.name} may also change stack {other}"
            elif is_in_stack(stack, other):
                yield f"stack {stack} is part of stack {other}{owner}, whose deployers may change both stacks"


def issue_login_token(cluster: Cluster, user: User, expires_at: float, entropy: Entropy) -> tuple[User, str]:
    """Generate a login token. Return the user with the token's digest stored, and the token string."""
    text = generate_token(cluster.root_certificate, entropy.bytes(SECRET_RANDOM_BYTES))
    return evolve(user, token=hash_token_secret(parse_token(text)), token_until=Instant(expires_at)), text


def check_token_lifetime(expires_s: float) -> None:
    """Raise INVALID if a token's lifetime is too short or too long."""
    if not TOKEN_LIFETIME_MIN_S <= expires_s <= TOKEN_LIFETIME_MAX_S:
        raise SwarmError(ErrorCode.INVALID, "--expires must be between one minute and 30 days")


def authenticate_token(cluster: Cluster, token_text: str, now: Instant) -> User:
    """Return the user who owns this login token. Raises DENIED if it is not valid, or INVALID if it is malformed."""
    try:
        token = parse_token(token_text)
        check_token_matches_root(token, cluster.root_certificate)
    except TokenError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None
    digest = hash_token_secret(token)
    for user in cluster.people:
        if user.token == digest and now < user.token_until:
            return user
    raise SwarmError(ErrorCode.DENIED, INVALID_TOKEN_MESSAGE)


def require_user(users: Sequence[User], name: str) -> User:
    """Return the user with this name. Raises NOT_FOUND if there is none."""
    for user in users:
        if user.name == name:
            return user
    raise SwarmError(
        ErrorCode.NOT_FOUND, f"there is no user {quote_input(name)}", {"hint": "run `swarm user ls` to list the users"}
    )


def build_user_view(user: User, now: Instant) -> UserView:
    """Return the public view of a user, without quota usage."""
    return UserView(
        user.name,
        user.access,
        user.stacks,
        user.has_power,
        bool(user.token) and now < user.token_until,
        user.created_at,
        user.created_by,
        user.quota,
        needs_invitation=needs_invitation(user),
        credentials=(
            *map(_build_token_view, user.access_tokens),
            *[CredentialView("login", login.id, login.expires_at, login.last_used_at) for login in user.logins],
        ),
        ssh_keys=tuple([SshKeyView(compute_fingerprint(key), key.comment) for key in user.ssh_keys]),
    )


def _build_token_view(token: AccessToken) -> CredentialView:
    return CredentialView(
        "token", token.id, token.expires_at, token.last_used_at, token.description, token.created_at, token.created_by
    )


def _find_cutoff(view: StoreView, name: str) -> Instant | None:
    """Return the time before which the user's certificates are revoked, or None if there is no such user."""
    return next((user.since for user in require_cluster(view).people if user.name == name), None)


def _check_cutoff_unchanged(view: StoreView, name: str, cutoff: Instant | None) -> None:
    """Raise DENIED if the user's logins were revoked after the request was authorized.

    `cutoff` is the user's revocation time (`User.since`) as this manager knew it when the request arrived. A manager's
    state may lag, and a credential that it issued after a revocation would remain valid.
    """
    if _find_cutoff(view, name) != cutoff:
        raise SwarmError(ErrorCode.DENIED, LOGIN_REVOKED_MESSAGE)


def describe_user(view: StoreView, user: User, now: Instant) -> UserView:
    """Return the public view of a user, including quota usage."""
    usage = None if user.quota is None else compute_user_usage(view, resolve_user(view, user))
    return evolve(build_user_view(user, now), usage=usage)


def _build_user_transaction(cluster: Cluster, user: User) -> Transaction:
    others = [other for other in cluster.people if other.name != user.name]
    return (Update(evolve(cluster, people=(*others, user))),)
