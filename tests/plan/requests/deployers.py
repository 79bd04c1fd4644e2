"""Provides a store with a deployer, and request helpers that go through both the permission gate and transaction
authorization.
"""

from __future__ import annotations

from attrs import evolve

from swarm.actors.control.api import prepare_requested_spec
from swarm.actors.control.user_permissions import authorize_message
from swarm.model.changes import Create, Update
from swarm.model.objects import Network
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, MountType
from swarm.model.users import User, UserRole
from swarm.plan.requests import services as service_requests
from swarm.plan.requests.authorization import authorize_changes, find_author
from swarm.plan.requests.secrets import create_file, update_file
from swarm.wire.messages.control import CreateService, RollbackService, UpdateService
from swarm.wire.messages.secrets import CreateFile, UpdateFile
from tests.plan.requests.world import ME, NOW, World

ANNA = User("anna", UserRole.DEPLOYER, ("shop",))
DEPLOYER, ADMIN = "@anna", ME
BIND = Mount("/h", "/srv", MountType.BIND)


def build(name="shop_web", *, service=None, task=None, **container):
    return ServiceSpec(
        name, TaskSpec(ContainerSpec(**{"image": "nginx", **container}), **(task or {})), **(service or {})
    )


class Cluster(World):
    """A test cluster in which `blog_db` names a network, a secret and a volume of another stack."""

    def __init__(self, *people):
        super().__init__()
        self.set_users(*(people or (ANNA,)))
        for number, name in enumerate(("shop_back", "blog_db"), 1):
            self.apply((Create(Network(name, number, f"10.{63 + number}.0.0/16")),))
        for kind, name in ((FileKind.SECRET, "blog_db"), (FileKind.CONFIG, "shop_script")):
            self.apply(create_file(self.store, CreateFile(kind, name, b"1"), NOW))

    def set_users(self, *people):
        self.apply((Update(evolve(self.store.cluster, people=people)),))

    def get_spec(self, name="shop_web"):
        return self.store.get_service_by_name(name).spec

    def _admit(self, author, request):
        if (person := find_author(self.store, author)) is not None:
            authorize_message(self.store, person, request)
        return request

    def _commit(self, author, group):
        self.apply(authorize_changes(self.store, group, author))

    def deploy(self, author, spec):
        former = self.store.get_service_by_name(spec.name)
        request = CreateService(spec) if former is None else UpdateService(former.id, former.version, spec)
        accepted, _ = prepare_requested_spec(self.store, author, self._admit(author, request), former)
        if former is None:
            self._commit(author, service_requests.create_service(self.store, accepted, author, NOW, self.ids)[1])
        else:
            self._commit(
                author, service_requests.update_service(self.store, former.id, former.version, accepted, author, NOW)
            )

    def roll_back(self, author, name="shop_web", to=None):
        self._admit(author, RollbackService(name, to))
        self._commit(author, service_requests.rollback_service(self.store, name, to, author, NOW)[1])

    def update_script(self, author, data=b"2", **fields):
        request = self._admit(author, UpdateFile(FileKind.CONFIG, "shop_script", data, **fields))
        self._commit(author, update_file(self.store, request, author, NOW))
