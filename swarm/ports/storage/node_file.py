"""The content of `node.json`: a node's identity and settings, which it remembers between runs. Pure."""

from __future__ import annotations

import json
from typing import Any

import cattrs
from attrs import field, frozen

from swarm.model.ids import ClusterId, Instant, NodeId, RaftId
from swarm.model.states import Role
from swarm.ports.storage.files import parse_json
from swarm.ports.storage.paths import ENGINE_MOUNTS, NO_SOCKET

NODE_FILE_FORMAT = 1


class NewerFormat(ValueError):
    """A newer version of swarm wrote the file."""


@frozen
class NodeFile:
    """Fields are only added, with defaults."""

    node_id: NodeId
    cluster_id: ClusterId
    role: Role = Role.WORKER
    """The role that the node joined with, or was last promoted or demoted to."""
    hostname: str = ""
    listen: str = ""
    """host:port to listen on as a manager; empty for a worker that never was one."""
    advertise: str = ""
    """host:port at which other nodes reach this one."""
    advertise_found: bool = False
    """The address was not set by the operator. It is determined again whenever this node starts as a manager, since
    machines move."""
    labels: dict[str, str] = field(factory=dict)
    executors: tuple[str, ...] = ()
    """Names of the executors that the operator chose; empty for all that work here."""
    generic: tuple[str, ...] = ()
    """User-defined resources of this machine, as `gpu=2` or `gpu=UUID1`."""
    managers: tuple[str, ...] = ()
    """host:port of every manager in the latest list."""
    former_managers: tuple[str, ...] = ()
    """host:port of former managers, latest first. They may be managers again when none of the others answers."""
    raft_id: RaftId = RaftId(0)
    """0 for a node that is not a Raft member."""
    joined_at: Instant = Instant(0.0)
    format: int = NODE_FILE_FORMAT
    data_path_port: int = 0
    """The operator's option when the node founded its cluster, stored so that the same command can start it again."""
    autolock: bool = False
    """The same for this option."""
    signers: tuple[str, ...] = ()
    """The same for the URLs of `--external-ca`."""
    docker_socket: str = ""
    """The path at which this node serves Docker's API; `none` for nowhere, empty for the state directory."""
    docker_group: str = ""
    """The group whose members may open that socket too."""
    docker_mounts: str = ""
    """What containers that mount the engine's socket get: `engine` for that, else this node's."""
    http: str = ""
    """host:port at which this node serves its metrics and pages; empty for nowhere but Docker's socket."""
    refuses: tuple[str, ...] = ()
    """Kinds of power over this machine that no task gets."""

    @property
    def serves_containers(self) -> bool:
        """Whether containers get this node's socket in place of the engine's."""
        return self.docker_socket != NO_SOCKET and self.docker_mounts != ENGINE_MOUNTS


def encode_node(node: NodeFile) -> bytes:
    return json.dumps(_CONVERTER.unstructure(node), indent=2, sort_keys=True).encode() + b"\n"


def decode_node(data: bytes) -> NodeFile:
    """The content of the file. Raises `NewerFormat`, or `ValueError` with what is wrong."""
    plain = parse_json(data)
    if not isinstance(plain, dict):
        raise ValueError("it is not a JSON object")
    written_by = plain.get("format", NODE_FILE_FORMAT)
    if not isinstance(written_by, int) or written_by > NODE_FILE_FORMAT:
        raise NewerFormat(f"was written by a newer version of swarm (format {written_by})")
    try:
        node = _CONVERTER.structure(plain, NodeFile)
    except cattrs.BaseValidationError as error:
        raise ValueError(cattrs.transform_error(error)[0]) from None
    if not node.node_id or not node.cluster_id:
        raise ValueError("it names no node or no cluster")
    return node


def _make_converter() -> cattrs.Converter:
    converter = cattrs.Converter()
    converter.register_unstructure_hook(Role, lambda role: role.name.lower())
    converter.register_structure_hook(Role, _role)
    return converter


def _role(value: Any, _type: type) -> Role:
    try:
        return Role[str(value).upper()]
    except KeyError:
        raise ValueError(f"no role is called {value!r}") from None


_CONVERTER = _make_converter()
