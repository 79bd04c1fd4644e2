"""Images without a registry: nodes learn from the leader who has one, and operators handle them."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import Instant
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import LOCAL_ONLY, NODES, OPERATORS, At, wire_message


# --- between a node and the leader ---------------------------------------------------------------------------------
@frozen
class ImageHolder:
    """A node that has an image."""

    name: str
    address: str
    """host:port at which other nodes get it."""
    is_ready: bool = True


@frozen
class ImageHolders:
    """Who has an image, those that answer first."""

    holders: tuple[ImageHolder, ...]
    host: str
    """The address at which other nodes reach the node that asked."""
    is_yours: bool = False
    """The node that asked has it, too."""
    offered_name: str = ""
    """A name under which the image was offered, if the requested name is not one of them."""
    may_assign_name: bool = True
    """Whether the node may point the requested name at the image."""


@wire_message("images.find", to="images", at=At.LEADER, roles=NODES)
@frozen
class FindImage(Request[ImageHolders]):
    """Find the nodes that have an image. Only a node that knows its digest can ask, from a task of its own."""

    digest: str
    name: str = ""
    """The name that the node would give the image, if it is about to fetch it."""


@frozen
class ImageSurvey:
    """What a node may do with its images."""

    needed: tuple[str, ...]
    """Digests that a revision needs."""
    may_go: tuple[str, ...]
    """Those of the `unused` ones that it may delete, within `needs.GRANT_S`."""


@wire_message("images.survey", to="images", at=At.LEADER, roles=NODES)
@frozen
class SurveyImages(Request[ImageSurvey]):
    """Ask which of the calling node's images are needed, and which of its `unused` ones it may delete."""

    images: tuple[str, ...]
    unused: tuple[str, ...] = ()


@frozen
class ImageOrder:
    """What a node has to do with its images."""

    bring: tuple[str, ...] = ()
    """Names with digests, to get from other nodes."""
    forget: tuple[str, ...] = ()
    """Digests that no revision needs."""
    clean: bool = False
    """Delete everything that may go."""
    ticket: int = 0
    """Report with this number which other images of the engine nobody uses."""
    clean_all: bool = False
    """Delete these, too."""
    removed_nodes: tuple[str, ...] = ()
    """The IDs of all removed nodes, which the transfer port has to refuse. Empty if the list has not changed."""


@wire_message("images.follow", to="images", at=At.LEADER, roles=NODES)
@frozen
class FollowImageOrders(Subscribe[ImageOrder]):
    """Receive the orders for the calling node."""


@wire_message("images.trouble", to="images", at=At.LEADER, roles=NODES)
@frozen
class ReportImageTrouble(Request[None]):
    """An image that was ordered does not come, and why."""

    digest: str
    text: str


@wire_message("images.needed", to="images", at=At.LEADER, roles=NODES)
@frozen
class FindNeededImages(Request[tuple[str, ...]]):
    """Find out which names, ids and digests of an engine's images a stored revision names."""

    references: tuple[str, ...]


@frozen
class LoginAnswer:
    """The cluster's login for a registry; without a username if there is none."""

    username: str = ""
    password: str = field(default="", repr=False)
    renewed_at: Instant = Instant(0.0)


@wire_message("images.login", to="images", at=At.LEADER, roles=NODES)
@frozen
class GetRegistryLogin(Request[LoginAnswer]):
    """Get the login for a registry from which the calling node pulls. DENIED: none of its tasks needs it."""

    host: str


# --- for operators -------------------------------------------------------------------------------------------------
@frozen
class ImageView:
    """An image that other nodes can get from one."""

    name: str
    digest: str
    size_bytes: int
    nodes: tuple[str, ...]
    """Names of those that have it."""
    services: tuple[str, ...] = ()
    """Those whose stored revisions need it, as in `web 3, 2`, newest first."""
    trouble: tuple[str, ...] = ()
    """Nodes that should get it and cannot, each with the reason."""


@wire_message("images.list", to="images", at=At.LEADER, roles=OPERATORS)
@frozen
class ListImages(Request[tuple[ImageView, ...]]):
    """All images that a node can give to others, by name."""


@wire_message("images.spread", to="images", at=At.LEADER, roles=OPERATORS)
@frozen
class SpreadImage(Request[tuple[str, ...]]):
    """Have nodes get an image: those that are named, or all that can run it. Answers with their names at once."""

    digest: str
    nodes: tuple[str, ...] = ()


@wire_message("images.remove", to="images", at=At.LEADER, roles=OPERATORS)
@frozen
class RemoveImages(Request[tuple[ImageView, ...]]):
    """Delete images on all nodes that got them, or none. PRECONDITION lists the services that need one."""

    images: tuple[str, ...]
    """Names, or the beginnings of digests."""


@frozen
class Prunable:
    """An image that a node can delete."""

    node: str
    name: str
    digest: str
    size_bytes: int


@wire_message("images.prune", to="images", at=At.LEADER, roles=OPERATORS)
@frozen
class PruneImages(Request[tuple[Prunable, ...]]):
    """Have nodes delete what nothing needs. Answers with the images at once."""

    plan_only: bool = False


@wire_message("images.unused", to="images", at=At.LEADER, roles=NODES)
@frozen
class ReportUnusedImages(Request[None]):
    """Which images of the calling node's engine nobody uses, besides those that nodes pass to each other."""

    ticket: int
    images: tuple[Prunable, ...]


@frozen
class Unused:
    """The images that nodes can delete, and the names of nodes that have not said it."""

    images: tuple[Prunable, ...]
    silent: tuple[str, ...] = ()


@wire_message("images.prune_all", to="images", at=At.LEADER, roles=OPERATORS)
@frozen
class PruneAllImages(Request[Unused]):
    """Have nodes delete every image of their engines that no container uses and no revision needs. Answers once all have said
    which."""

    plan_only: bool = False


@wire_message("images.renew_login", to="images", at=At.LEADER, roles=OPERATORS)
@frozen
class RenewRegistryLogin(Request[None]):
    """Run the command of a registry's login now, on the leader. PRECONDITION: its error."""

    host: str


# --- on this machine -----------------------------------------------------------------------------------------------
@frozen
class OfferProgress:
    """The progress in words, then the image."""

    text: str = ""
    digest: str = ""
    """Of its manifest. Set in the last item."""
    size_bytes: int = 0


@wire_message("images.offer", to="carrier", at=At.NODE, roles=LOCAL_ONLY)
@frozen
class OfferImage(Subscribe[OfferProgress]):
    """Let other nodes get an image of this machine's engine. The stream ends when the leader knows of it.

    NOT_FOUND: the engine does not have it. PRECONDITION: this node has no engine that can give images.
    """

    image: str


@frozen
class ImageOrigin:
    """Where an image of this machine comes from."""

    is_built: bool | None
    """Whether it was built here. None if the engine does not tell."""
    digests: tuple[str, ...] = ()
    """Those that registries know it by."""
    offered: str = ""
    """The digest by which other nodes can get it already."""


@wire_message("images.resolve", to="carrier", at=At.NODE, roles=LOCAL_ONLY)
@frozen
class ResolveImage(Request[str]):
    """The digest of an image in its registry, for the cluster's login. Refused if there is no login, or no such image."""

    image: str


@wire_message("images.origin", to="carrier", at=At.NODE, roles=LOCAL_ONLY)
@frozen
class GetImageOrigin(Request[ImageOrigin]):
    """Find out whether an image was built on this machine. Refused like `OfferImage`."""

    image: str
