"""The Raft membership of the managers that tests put into a store. Only members decide the cluster's feature level."""

from swarm.model.ids import RaftId
from swarm.model.objects import ManagerStatus
from swarm.model.states import Role

RAFT_MEMBER = ManagerStatus(RaftId(1), "10.0.0.1:4242")


def get_manager_status(role: Role) -> ManagerStatus | None:
    return RAFT_MEMBER if role is Role.MANAGER else None
