"""The content of `node.json`: the identity and settings that a node persists between runs."""

from __future__ import annotations

import json
from typing import Any

import cattrs
from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since, ungated
from swarm.model.ids import ClusterId, Instant, NodeId, RaftId
from swarm.model.states import Role
from swarm.ports.storage.files import parse_json
from swarm.ports.storage.paths import DOCKER_SOCKET_DISABLED, ENGINE_MOUNTS

NODE_FILE_FORMAT = 1
REHEARSAL_FORMAT = 2
"""The format number of a rehearsal's file. An older version must refuse the file, because it would not confine the node."""


class NewerFormatError(ValueError):
    """The file was written by a newer version of swarm."""


@frozen
class NodeFile:
    """A node's persistent identity and settings. For compatibility, fields are only ever added, and must have defaults."""

    node_id: NodeId
    cluster_id: ClusterId
    role: Role = Role.WORKER
    """The role that the node joined with, or was last promoted or demoted to."""
    hostname: str = ""
    listen: str = ""
    """The host:port to listen on as a manager. Empty for a worker that has never been a manager."""
    advertise: str = ""
    """The host:port at which other nodes reach this node."""
    advertise_found: bool = False
    """Whether `advertise` was detected automatically rather than set by the operator. A detected address is detected
    again each time this node starts as a manager, because the host's address may have changed.
    """
    labels: dict[str, str] = field(factory=dict)
    executors: tuple[str, ...] = ()
    """The names of the executors that the operator selected. If empty, every executor that works on this host is used."""
    generic: tuple[str, ...] = ()
    """This host's user-defined resources, such as `gpu=2` or `gpu=UUID1`."""
    managers: tuple[str, ...] = ()
    """The host:port of each manager, from the most recent manager list that this node has received."""
    former_managers: tuple[str, ...] = ()
    """The host:port of each former manager, most recent first. These addresses are tried if no current manager
    responds, because a former manager may have been promoted again.
    """
    raft_id: RaftId = RaftId(0)
    """The node's Raft ID, or 0 if it is not a Raft member."""
    joined_at: Instant = Instant(0.0)
    format: int = NODE_FILE_FORMAT
    data_path_port: int = 0
    """The data path port that the operator specified when this node bootstrapped its cluster. The value is stored so
    that the operator can restart the node with the original command line.
    """
    autolock: bool = False
    """The autolock option given at bootstrap. The value is stored so that the operator can restart the node with the
    original command line.
    """
    signers: tuple[str, ...] = ()
    """The `--external-ca` URLs given at bootstrap. They are stored so that the operator can restart the node with the
    original command line.
    """
    docker_socket: str = ""
    """The path of the socket on which this node serves the Docker API. `none` disables the API. If empty, the socket is
    created in the state directory.
    """
    docker_group: str = ""
    """The group whose members may also open the Docker API socket."""
    docker_mounts: str = ""
    """The socket that containers get when they mount the engine's socket. `engine` selects the engine's real socket,
    and any other value selects this node's Docker API socket.
    """
    http: str = ""
    """The host:port on which this node serves metrics and web pages. If empty, they are served only on the Docker API
    socket.
    """
    refuses: tuple[str, ...] = ()
    """The kinds of host privileges that this node denies to all tasks."""
    is_rehearsal: bool = field(default=False, metadata=since(Feature.REHEARSALS))
    """A copy of `Cluster.is_rehearsal`, which the daemon needs before it has read the cluster's state."""
    own_host: str = field(default="", metadata=ungated("it is recorded again at each start"))
    """The last advertised IP address that this host had on one of its devices. It tells an address that the host has
    lost from that of a NAT router, which the host never had.
    """
    address_pools: tuple[str, ...] = field(default=(), metadata=ungated("older versions lack the flag"))
    """The `--default-addr-pool` values given at bootstrap. They and `subnet_prefix` are stored so that the operator can
    restart the node with the original command line.
    """
    subnet_prefix: int = field(default=0, metadata=ungated("older versions lack the flag"))

    @property
    def serves_docker_api_to_containers(self) -> bool:
        """Whether containers that mount the Docker socket get this node's Docker API socket instead of the engine's socket."""
        return self.docker_socket != DOCKER_SOCKET_DISABLED and self.docker_mounts != ENGINE_MOUNTS


def encode_node(node: NodeFile) -> bytes:
    return json.dumps(_CONVERTER.unstructure(node), indent=2, sort_keys=True).encode() + b"\n"


def decode_node(data: bytes) -> NodeFile:
    """Parse the content of `node.json`. Raises `NewerFormatError`, or `ValueError` if it is invalid."""
    plain = parse_json(data)
    if not isinstance(plain, dict):
        raise ValueError("the file is not a JSON object")
    file_format = plain.get("format", NODE_FILE_FORMAT)
    if not isinstance(file_format, int) or file_format > (
        REHEARSAL_FORMAT if plain.get("is_rehearsal") else NODE_FILE_FORMAT
    ):
        raise NewerFormatError(f"was written by a newer version of swarm (format {file_format})")
    try:
        node = _CONVERTER.structure(plain, NodeFile)
    except cattrs.BaseValidationError as error:
        raise ValueError(cattrs.transform_error(error)[0]) from None
    if not node.node_id or not node.cluster_id:
        raise ValueError("the node ID or the cluster ID is missing")
    return node


def _make_converter() -> cattrs.Converter:
    converter = cattrs.Converter()
    converter.register_unstructure_hook(Role, lambda role: role.name.lower())
    converter.register_structure_hook(Role, _parse_role)
    return converter


def _parse_role(value: Any, _type: type) -> Role:
    try:
        return Role[str(value).upper()]
    except KeyError:
        raise ValueError(f"unknown role {value!r}") from None


_CONVERTER = _make_converter()
