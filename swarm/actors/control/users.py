"""The actor `people`: who may use the cluster from their own machines, and their certificates.

A login token belongs to one person and lets in one machine. The managers keep a digest of it. The machine makes its own key.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from attrs import astuple, evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import COMMIT_TIMEOUT_S, OperatorsActor, Read
from swarm.actors.control.user_permissions import with_article
from swarm.actors.store.messages import ProposeChanges
from swarm.ca.certificates import SERIAL_RANDOM_BYTES, CertificateError, validity_of
from swarm.ca.identity import PeerRole
from swarm.ca.tokens import SECRET_RANDOM_BYTES, TokenError, check_root, new_token, parse_token, secret_digest
from swarm.model.changes import Group, Update
from swarm.model.ids import Instant, NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Cluster
from swarm.model.rules import validate
from swarm.model.store.node_names import author_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.model.users import Access, Person, Quota, is_in_stack, name_problem
from swarm.plan.quotas import measure_user
from swarm.plan.requests.lookup import the_cluster
from swarm.plan.user_logins import needs_invitation
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.users import (
    Invitation,
    ListPeople,
    LogIn,
    PersonCertificate,
    PersonView,
    RemovePeople,
    RenewLogin,
    WhoAmI,
    WritePerson,
)
from swarm.wire.signer import Ask, issue

PEOPLE_MAX = 1_000
"""All of them are in the cluster object, which every login replaces."""
STACKS_MAX = 100
QUOTA_MAX = (1 << 63) - 1
CERTIFICATE_S = 30 * 86400.0
"""A machine that is used renews its certificate long before."""
LOGIN_S_MIN = 60.0
LOGIN_S_MAX = 30 * 86400.0
TRIES = 8
"""The cluster object may change between reading and writing it."""
NO_TOKEN = (
    "this login token is not valid: it was used, has expired, or was mistyped; an admin prints another one with "
    "`swarm user invite NAME`"
)


class PeopleApi(OperatorsActor):
    """Serves `swarm/wire/messages/users.py`."""

    def __init__(self, manager: ManagerContext, ask: Ask) -> None:
        super().__init__(manager)
        self._ask = ask

    # --- for admins ------------------------------------------------------------------------------------------------
    @on(WritePerson)
    def write(self, request: WritePerson, turn: Turn[Invitation]) -> None:
        """Add or change somebody."""

        def decide(view: StoreView) -> tuple[Group, Read[Invitation]]:
            cluster, now = the_cluster(view), self._clock.now()
            person = written(cluster.people, request, now, author_name(view, self._author(turn)))
            token = ""
            if request.revokes:
                person = evolve(person, since=now)
            if request.invites:
                check_expiry(request.expires_s)
                person, token = invited(cluster, person, now + request.expires_s, self._manager.entropy)
            group = _storing(cluster, person)
            warnings = tuple(describe_overlaps(view, person, request.stacks or ()))
            address = self._manager.advertised()
            return group, lambda after: Invitation(describe_user(after, person, now), token, address, warnings)

        self._write(turn, decide)

    @on(ListPeople)
    def list(self, request: ListPeople, turn: Turn[tuple[PersonView, ...]]) -> None:

        def answer(view: StoreView) -> tuple[PersonView, ...]:
            now = self._clock.now()
            return tuple(
                [
                    describe_user(view, each, now)
                    for each in sorted(the_cluster(view).people, key=lambda each: each.name)
                ]
            )

        self._read(turn, False, answer)

    @on(RemovePeople)
    def remove(self, request: RemovePeople, turn: Turn[tuple[PersonView, ...]]) -> None:

        def decide(view: StoreView) -> tuple[Group, Read[tuple[PersonView, ...]]]:
            cluster = the_cluster(view)
            gone = [found(cluster.people, name) for name in dict.fromkeys(request.names)]
            left = tuple([person for person in cluster.people if person not in gone])
            removed = tuple([view_of(person, self._clock.now()) for person in gone])
            return (Update(evolve(cluster, people=left)),), lambda after: removed

        self._write(turn, decide)

    # --- for people ------------------------------------------------------------------------------------------------
    @on(WhoAmI)
    def who_am_i(self, request: WhoAmI, turn: Turn[PersonView]) -> None:
        """What the caller may do."""
        name = turn.caller.node_id
        self._read(
            turn, False, lambda view: describe_user(view, found(the_cluster(view).people, name), self._clock.now())
        )

    @on(LogIn)
    def log_in(self, request: LogIn, turn: Turn[PersonCertificate]) -> None:
        """Exchange a token for a certificate."""
        self.answer_in_job(turn, self._log_in, request)

    async def _log_in(self, request: LogIn) -> PersonCertificate:
        """Issue a certificate and consume the token, in a transaction that changes no other user."""
        for _ in range(TRIES):
            cluster = the_cluster(await self._barrier())
            person = admitted(cluster, request.token, self._clock.now())
            answer = await self._certificate(cluster, request.csr_pem, person)
            # An external CA may date it before the moment from which on this person's certificates count.
            since = min(person.since, Instant(validity_of(answer.pem).not_before))
            after = evolve(person, token="", token_until=Instant(0.0), since=since)
            (refusal,) = await self._store.ask(ProposeChanges((_storing(cluster, after),)), timeout_s=COMMIT_TIMEOUT_S)
            if refusal is None:  # so one token lets in one machine, whoever asks at the same time
                return answer
        raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster changes too fast to record this login; try again")

    @on(RenewLogin)
    def renew(self, request: RenewLogin, turn: Turn[PersonCertificate]) -> None:
        name = turn.caller.node_id

        async def renewed() -> PersonCertificate:
            cluster = the_cluster(await self._barrier())
            return await self._certificate(cluster, request.csr_pem, found(cluster.people, name))

        self.answer_in_job(turn, renewed)

    async def _certificate(self, cluster: Cluster, csr_pem: bytes, person: Person) -> PersonCertificate:
        settings = evolve(cluster.settings, certificate_expiry_s=CERTIFICATE_S)
        brief = evolve(cluster, settings=settings, certificates_since={person.name: person.since})
        serial, now = self._manager.entropy.bytes(SERIAL_RANDOM_BYTES), self._clock.now()
        try:
            pem = await issue(brief, csr_pem, NodeId(person.name), PeerRole.PERSON, now, serial, self._ask)
        except CertificateError as error:
            raise SwarmError(ErrorCode.INVALID, str(error)) from None
        managers = [node.manager.address for node in self._local().nodes() if node.manager is not None]
        return PersonCertificate(person.name, pem, cluster.trusted_roots, cluster.id, tuple(sorted(managers)))


# --- decisions -------------------------------------------------------------------------------------------------------
def written(people: Sequence[Person], request: WritePerson, now: Instant, author: str) -> Person:
    """The person as asked for. Raises EXISTS, NOT_FOUND or INVALID."""
    known = next((person for person in people if person.name == request.name), None)
    if request.is_new:
        if known is not None:
            hint = {"hint": f"swarm user update {request.name} changes what they may"}
            raise SwarmError(ErrorCode.EXISTS, f"there is a user {request.name} already", hint)
        if problem := name_problem(request.name):
            raise SwarmError(ErrorCode.INVALID, problem)
        if len(people) >= PEOPLE_MAX:
            raise SwarmError(ErrorCode.PRECONDITION, f"the cluster has {PEOPLE_MAX} users, the most that it can have")
        known = Person(request.name, since=now, created_at=now, created_by=author)
    person = known or found(people, request.name)
    person = evolve(
        person,
        access=person.access if request.access is None else request.access,
        stacks=person.stacks if request.stacks is None else tuple(dict.fromkeys(request.stacks)),
        has_power=person.has_power if request.has_power is None else request.has_power,
    )
    person = _apply_quota(person, request.quota)
    if len(person.stacks) > STACKS_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a user has {STACKS_MAX} stacks at most")
    for stack in request.stacks or ():
        if wrong := validate.name_problem(stack, "stack"):
            raise SwarmError(ErrorCode.INVALID, wrong, {"hint": "add --stack NAME, once for each"})
    if person.access is Access.DEPLOYER and not person.stacks:
        hint = {"hint": "add --stack NAME, once for each; --role admin may change everything"}
        raise SwarmError(ErrorCode.INVALID, f"{person.name} could deploy nothing: a deployer needs a stack", hint)
    if person.access is not Access.DEPLOYER and (person.stacks or person.has_power):
        text = f"--stack and --allow-power are for deployers; {person.name} is {with_article(person.access)}"
        raise SwarmError(ErrorCode.INVALID, text, {"hint": 'to take them away: --stack "" --no-allow-power'})
    return person


def _apply_quota(person: Person, quota: Quota | None) -> Person:
    """Return the user with the requested quota. Only deployers have one."""
    if quota == Quota() or (quota is None and person.access is not Access.DEPLOYER):
        return evolve(person, quota=None)
    if quota is None:
        return person
    if person.access is not Access.DEPLOYER:
        raise SwarmError(ErrorCode.INVALID, f"--quota is for deployers; {person.name} is {with_article(person.access)}")
    if not all(most is None or 0 <= most <= QUOTA_MAX for most in astuple(quota)):
        raise SwarmError(ErrorCode.INVALID, "a quota is negative or too large")
    return evolve(person, quota=quota)


def describe_overlaps(view: StoreView, person: Person, stacks: Sequence[str]) -> Iterator[str]:
    """Warn of stacks that contain each other: `shop` covers all of `shop_blog`, because ownership goes by prefix."""
    others = [
        (stack, f" of {one.name}")
        for one in the_cluster(view).people
        if one.name != person.name
        for stack in one.stacks
    ]
    labels = {service.spec.labels.get(STACK_LABEL, "") for service in view.services()} if stacks else set()
    others += [(label, "") for label in sorted(labels - {"", *(stack for stack, _ in others)})]
    for stack in stacks:
        for other, owner in others:
            if other.casefold() in map(str.casefold, person.stacks):
                continue
            if is_in_stack(other, stack):
                yield f"stack {stack} includes stack {other}{owner}, so {person.name} may change that too"
            elif is_in_stack(stack, other):
                yield f"stack {stack} is part of stack {other}{owner}, whose deployers may change it too"


def invited(cluster: Cluster, person: Person, until: float, entropy: Entropy) -> tuple[Person, str]:
    """The person with a new token, and the token."""
    text = new_token(cluster.root_certificate, entropy.bytes(SECRET_RANDOM_BYTES))
    return evolve(person, token=secret_digest(parse_token(text)), token_until=Instant(until)), text


def check_expiry(expires_s: float) -> None:
    """Raise INVALID for a token that would end at once, or almost never."""
    if not LOGIN_S_MIN <= expires_s <= LOGIN_S_MAX:
        raise SwarmError(ErrorCode.INVALID, "--expires is between one minute and 30 days")


def admitted(cluster: Cluster, text: str, now: Instant) -> Person:
    """Whose token this is. DENIED, or INVALID for a malformed one."""
    try:
        token = parse_token(text)
        check_root(token, cluster.root_certificate)
    except TokenError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None
    digest = secret_digest(token)
    for person in cluster.people:
        if person.token == digest and now < person.token_until:
            return person
    raise SwarmError(ErrorCode.DENIED, NO_TOKEN)


def found(people: Sequence[Person], name: str) -> Person:
    """The person of this name, or NOT_FOUND."""
    for person in people:
        if person.name == name:
            return person
    raise SwarmError(ErrorCode.NOT_FOUND, f"there is no user {quoted(name)}", {"hint": "swarm user ls lists them"})


def view_of(person: Person, now: Instant) -> PersonView:
    """The person as others see them."""
    return PersonView(
        person.name,
        person.access,
        person.stacks,
        person.has_power,
        bool(person.token) and now < person.token_until,
        person.created_at,
        person.created_by,
        person.quota,
        needs_invitation=needs_invitation(person),
    )


def describe_user(view: StoreView, person: Person, now: Instant) -> PersonView:
    """Return the user as others see them, with the usage of their quota."""
    return evolve(view_of(person, now), usage=None if person.quota is None else measure_user(view, person))


def _storing(cluster: Cluster, person: Person) -> Group:
    others = [other for other in cluster.people if other.name != person.name]
    return (Update(evolve(cluster, people=(*others, person))),)
