"""Sends operator requests as a deployer from a machine outside the cluster, while admins change and revoke the login.

A request that the deployer may not send is repeated by an admin, so the rest of the scenario is not starved. The
deployer must never change a service outside of their stacks, get host privileges that nobody granted, or receive a
reply once removed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import trio
from attrs import evolve

from swarm.actors.context import NodeNet
from swarm.ca.certificates import KEY_RANDOM_BYTES, create_csr, generate_key, parse_peer
from swarm.ca.credentials import Credentials
from swarm.model import features
from swarm.model.events import Event
from swarm.model.objects import Cluster, Revision, Task
from swarm.model.one_off import OneOffSpec
from swarm.model.specs import Isolation, Mount
from swarm.model.states import Role
from swarm.model.users import USER_PREFIX, Quota, User, UserRole
from swarm.plan.access.detached_tasks import get_detaching_user
from swarm.plan.access.ssh_keys import list_accepted_keys
from swarm.ports.entropy import SeededEntropy
from swarm.ports.network.net import DialError, Transport
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.testing.executor import SimulatedMachine
from swarm.testing.faults import pick_manager
from swarm.testing.sim.machine import SimClock, SimMachine
from swarm.testing.sim.ports import SimPorts
from swarm.wire.messages.control import UpdateService
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.users import (
    CreateAccessToken,
    ExchangeAccessToken,
    LogIn,
    RemoveUsers,
    RenewLogin,
    RevokeAccessTokens,
    WriteUser,
)
from swarm.wire.routing.links import open_links
from tests.sim.exec_client import get_keyboard
from tests.sim.intruder import DenyAllHandler
from tests.sim.storm.features.base import Action, Draw, Feature, get_target_actor
from tests.sim.storm.features.containers import is_container
from tests.sim.storm.features.one_off import PATIENCE_S, OneOffTasks
from tests.sim.storm.features.stacks import STACKS
from tests.sim.storm.files import NAMES
from tests.ssh_keys import make_ssh_key

USER = "anna"
STACK = STACKS[0]
OWNED = (STACK, *(name for _, name in NAMES))
"""The stack, and the secrets and configs that its services use."""
ESCALATIONS = (
    {"isolation": Isolation(privileged=True)},
    {"cap_add": ("SYS_ADMIN",)},
    {"mounts": (Mount("/h", f"{STACK}_h", driver_options={"type": "tmpfs", "device": "/", "o": '{{"bind"}}'}),)},
)
APPLY_S = 0.5
REVOKE_AFTER_S = (0.1, 1.0, 3.0)
DIAL_S = 5.0
ASK_S = 30.0


class _WithCertificate:
    """A network wrapper that presents the certificate on `anonymous` links, the only kind that uses a single
    connection, like a user's client.
    """

    def __init__(self, net: NodeNet) -> None:
        self._net = net
        self.listen = net.listen

    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Transport:
        return await self._net.dial(address, timeout_s=timeout_s)


class Users(Feature):
    name = "users"
    requires = ("stacks",)

    def before_boot(self) -> None:
        self._credentials: Credentials | None = None
        self._user_changes = 0
        self._key_draw = Draw(f"ssh keys {self.world.seed}")
        self.world.checkers.on_event.append(self._check_author)

    async def after_boot(self) -> None:
        clock = self.world.nodes["m1"].machine.clock
        clock = SimClock(clock.skew_s, clock.epoch_s)
        self._laptop = SimMachine("laptop", SeededEntropy(f"laptop {self.world.seed}"), SimulatedMachine(), clock)
        await self.log_in()
        # A manager closes the user's links when it applies the login, and the setup of other features does not retry.
        await trio.sleep(APPLY_S)
        self.story.send = self._send

    def actions(self) -> Sequence[Action]:
        actions = (self.log_in, self.log_in, self.renew, self.remove, self.escalate, self.use_token, self.revoke_token)
        return (*actions, self.run_detached) if self.story.feature(OneOffTasks) else actions

    async def run_detached(self) -> None:
        """Start a detached task as the user, and perhaps end their access."""
        service = self.pick_service(lambda spec: spec.name.startswith(f"{STACK}_"))
        await self.log_in()
        await self.story.ask_as_admin(WriteUser(USER, has_power=True, is_new=False, invites=False, quota=Quota()))
        await trio.sleep(APPLY_S)
        get_keyboard(self.world)
        with trio.move_on_after(PATIENCE_S):
            await self.ask_as_user(RunExec(service.spec.name, OneOffSpec(("once",), is_detached=True), self.draw.new()))
        await self.draw.pick((self.remove, self.remove, self.log_in))()

    async def log_in(self) -> None:
        """Add or invite the user, perhaps revoking older logins, and log in with the token."""
        request = WriteUser(USER, UserRole.DEPLOYER, OWNED, self.draw.one_in(2), not self._exists())
        quota = Quota(tasks=self.draw.pick((None, 3, 20)))
        request = evolve(request, revokes=self.draw.one_in(2), quota=quota)
        if self.store.versions.supports(features.Feature.SSH_KEYS):
            key_line = make_ssh_key(self._key_draw.integer(0, 3))
            request = evolve(request, ssh_keys=(key_line,), removes_ssh_keys=self._key_draw.one_in(3))
        invitation = await self.story.ask_as_admin(request)
        key = generate_key(self.draw.bytes(KEY_RANDOM_BYTES))
        issued = await self.story.ask_as_admin(LogIn(invitation.token, create_csr(key)))
        self._credentials = Credentials(issued.pem, key, issued.root_pem)

    async def renew(self) -> None:
        assert self._credentials is not None, "the user logged in after the boot"
        key = self._credentials.key_pem
        issued = await self.ask_as_user(RenewLogin(create_csr(key)))
        self._credentials = Credentials(issued.pem, key, issued.root_pem)

    async def use_token(self) -> None:
        """Send the following requests with a new access token in place of the login, and perhaps revoke it in use."""
        created = await self.story.ask_as_admin(CreateAccessToken(USER, self.draw.pick((60.0, 86400.0))))
        key = generate_key(self.draw.bytes(KEY_RANDOM_BYTES))
        issued = await self.story.ask_as_admin(ExchangeAccessToken(created.token, create_csr(key)))
        self._credentials = Credentials(issued.pem, key, issued.root_pem)
        if self.draw.one_in(2):
            await trio.sleep(self.draw.pick(REVOKE_AFTER_S))
            await self.revoke_token()

    async def revoke_token(self) -> None:
        user = self._find_user()
        if user is not None and user.access_tokens:
            await self.story.ask_as_admin(RevokeAccessTokens(USER, (self.draw.pick(user.access_tokens).id,)))

    async def remove(self) -> None:
        await self.story.ask_as_admin(RemoveUsers((USER,)))

    async def escalate(self) -> None:
        """Ask for access to the node in a container of the stack, unless the user has host privileges."""
        service = self.pick_service(lambda spec: spec.name.startswith(f"{STACK}_") and is_container(spec))
        user, changes = self._find_user(), self._user_changes
        if user is None or user.has_power:
            return
        runtime = evolve(service.spec.task.runtime, **self.draw.pick(ESCALATIONS))
        spec = evolve(service.spec, task=evolve(service.spec.task, runtime=runtime))
        try:
            await self.ask_as_user(UpdateService(service.id, service.version, spec))
        except SwarmError as error:
            if "host privileges" in error.text:
                self.world.checkers.probe("host privileges refused to a user")
            raise
        if changes == self._user_changes:
            self.world.checkers.fail(f"{USER} got host privileges for {spec.name}: {runtime}")

    async def check(self) -> None:
        """Check that each running manager accepts exactly the user's SSH keys, and that no worker accepts any."""
        user = self._find_user()
        expected = list_accepted_keys([user] if user else [])
        for name, node in self.world.nodes.items():
            stored = self.store.node(node.node_id) if node.is_up and node.node_id else None
            if stored is not None and node.machine.ssh_account.keys != (
                expected if stored.role is Role.MANAGER else ()
            ):
                self.world.checkers.fail(f"{name} has the wrong SSH keys: {node.machine.ssh_account.keys}")

    async def _send(self, request: Request[Any]) -> Any:
        if not self.story.is_calm and self.draw.one_in(2):
            try:
                return await self.ask_as_user(request)
            except SwarmError as error:
                if error.code is not ErrorCode.DENIED:
                    raise
        return await self.story.ask_as_admin(request)

    async def ask_as_user(self, request: Request[Any] | RunExec) -> Any:
        """Send a request with the user's certificate. A manager that cannot be reached with it counts as DENIED."""
        existed, changes = self._has_credential(), self._user_changes
        ports = SimPorts(self._laptop, self.world.network, self.world.level)
        address = self.world.nodes[pick_manager(self.world)].machine.address
        failure: SwarmError | None = None
        async with (
            ports.open_net() as net,
            open_links(_WithCertificate(net), DenyAllHandler(), clock=ports.clock, entropy=ports.entropy) as links,
        ):
            net.set_credentials(self._credentials)
            # Raised outside of the block, whose nursery would wrap it in an exception group.
            try:
                link = await links.dial(address, anonymous=True, timeout_s=DIAL_S)
                if isinstance(request, RunExec):
                    async with link.ref("exec").stream(request) as output:
                        answer = [item async for item in output]
                else:
                    answer = await link.ref(get_target_actor(request)).ask(request, timeout_s=ASK_S)
            except DialError as error:
                failure = SwarmError(ErrorCode.DENIED, str(error))
            except SwarmError as error:
                failure = error
        if failure is not None:
            raise failure
        if not existed and changes == self._user_changes:
            self.world.checkers.fail(
                f"{type(request).__name__} of {USER} was answered after the credential was revoked"
            )
        return answer

    def _has_credential(self) -> bool:
        """Return whether the user exists, and so does the access token if one is in use."""
        assert self._credentials is not None, "the user logged in after the boot"
        user, token_id = self._find_user(), parse_peer(self._credentials.certificate_pem).token_id
        return user is not None and (not token_id or any(token.id == token_id for token in user.access_tokens))

    def _exists(self) -> bool:
        return self._find_user() is not None

    def _find_user(self) -> User | None:
        people = () if self.store.cluster is None else self.store.cluster.people
        return next((person for person in people if person.name == USER), None)

    def _check_author(self, event: Event) -> None:
        before, after = event.before, event.after
        if isinstance(before, Cluster) and isinstance(after, Cluster) and before.people != after.people:
            self._user_changes += 1
        if isinstance(after, Task) and after.one_off is not None and after.one_off.by == f"{USER_PREFIX}{USER}":
            self.world.checkers.probe("detached task of a user")
        for task in self.store.tasks() if isinstance(after, Cluster) and not self._exists() else ():
            if task.is_up and get_detaching_user(task):
                self.world.checkers.fail(f"the detached task {task.id} has outlived {USER}")
        if before is None and isinstance(after, Revision) and after.author == f"{USER_PREFIX}{USER}":
            self.world.checkers.probe("deployed by a user")
            if not after.spec.name.startswith(f"{STACK}_"):
                self.world.checkers.fail(f"{USER} changed {after.spec.name}, which is not in stack {STACK}")
        if before is None and isinstance(after, Revision) and after.spec.confinement is not None:
            self.world.checkers.probe("confined revision")
            if not after.spec.name.startswith(f"{after.spec.confinement.stack}_"):
                self.world.checkers.fail(f"{after.spec.name} is confined to stack {after.spec.confinement.stack}")
