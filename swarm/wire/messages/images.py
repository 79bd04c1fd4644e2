"""Messages for distributing images without a registry: nodes ask the leader who has an image, and operators manage images."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since, ungated
from swarm.model.ids import Instant, TaskId
from swarm.model.restrictions import Unrestricted
from swarm.model.specs import ImagePlatforms, SharedName
from swarm.model.users import UserRole
from swarm.model.visibility import Redacted, Shown
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import AuditScope, audited, describe_change, describe_host_change
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import LOCAL_ONLY, NODES, OPERATORS, At, wire_message


# --- between a node and the leader ---------------------------------------------------------------------------------
@frozen
class ImageHolder:
    """A node that has an image."""

    name: str
    address: str
    """The host:port from which other nodes fetch the image."""
    is_ready: bool = True


@frozen
class ImageHolders:
    """The nodes that have an image, with responsive nodes first."""

    holders: tuple[ImageHolder, ...]
    host: str
    """The address at which other nodes reach the requesting node."""
    is_yours: bool = False
    """Whether the requesting node has the image too."""
    offered_name: str = ""
    """Another name under which the image was shared with other nodes. Set only if the image was not shared under the
    requested name.
    """
    may_assign_name: bool = True
    """Whether the requesting node may tag the image with the requested name."""
    names: tuple[SharedName, ...] = ()
    """The names under which the image was shared. Set only if the request has a name."""
    wait_reason: str = ""
    """Set if no node has the image, but a backup may provide it. The node must then wait instead of asking a registry."""


@wire_message("images.find", to="images", at=At.LEADER, roles=NODES)
@frozen
class FindImage(Request[ImageHolders]):
    """Find the nodes that have an image. A node can only ask for a digest that it knows from one of its own tasks."""

    digest: str
    name: str = ""
    """The name that the node would give the image, if it is about to fetch it."""


@frozen
class ImageSurvey:
    """The leader's decision on which of a node's images to keep and which may be deleted."""

    needed: tuple[str, ...]
    """The digests that a stored revision needs."""
    may_go: tuple[str, ...]
    """The digests of the images that the node may delete, a subset of those that it reported as `unused`. The
    permission expires after `needs.IMAGE_DELETION_GRANT_TTL_S` seconds.
    """


@wire_message("images.survey", to="images", at=At.LEADER, roles=NODES)
@frozen
class SurveyImages(Request[ImageSurvey]):
    """Ask which of the calling node's images are needed, and which of its `unused` ones it may delete."""

    images: tuple[str, ...]
    unused: tuple[str, ...] = ()


@frozen
class ImageInstructions:
    """The leader's instructions to a node about its images."""

    bring: tuple[str, ...] = ()
    """The images to fetch from other nodes, as names with digests."""
    forget: tuple[str, ...] = ()
    """The digests of the images that no service revision needs."""
    clean: bool = False
    """Whether to delete every image that is eligible for deletion."""
    ticket: int = 0
    """The request number that the node must include in `ReportUnusedImages`."""
    clean_all: bool = False
    """Whether to also delete the unused images that swarm did not distribute between nodes."""
    removed_nodes: tuple[str, ...] = ()
    """The IDs of all removed nodes, whose connections the transfer process must reject. Empty if the list has not changed."""
    clean_pulled: bool = False
    """Whether to delete every pulled image that no revision needs. It is sent only to nodes that report such images."""
    forget_pulled: tuple[str, ...] = ()
    """The digests of some pulled images to delete, unless a revision needs them."""
    keep: int = field(default=0, metadata=since(Feature.ROLLBACK_PRUNING))
    """If not 0, the node deletes the images of all but this many earlier versions. See `FindNeededImages.keep`."""
    obsolete_tasks: tuple[TaskId, ...] = field(default=(), metadata=since(Feature.ROLLBACK_PRUNING))
    """The finished tasks whose containers must be removed first, because they hold those images."""


@wire_message("images.follow", to="images", at=At.LEADER, roles=NODES)
@frozen
class FollowImageInstructions(Subscribe[ImageInstructions]):
    """Stream the image instructions for the calling node."""


@wire_message("images.trouble", to="images", at=At.LEADER, roles=NODES)
@frozen
class ReportImageError(Request[None]):
    """Report why the calling node cannot fetch an image that it was told to fetch."""

    digest: str
    text: str


@wire_message("images.needed", to="images", at=At.LEADER, roles=NODES)
@frozen
class FindNeededImages(Request[tuple[str, ...]]):
    """Find which of these image names, IDs and digests are referenced by a stored revision."""

    references: tuple[str, ...]
    keep: int = field(default=0, metadata=ungated("an older leader keeps the image of every revision"))
    """If set, only this many earlier versions count as needed. See `PruneImages.keep`."""


@frozen
class RegistryLoginReply:
    """The cluster's credentials for a registry. The username is empty if there are none."""

    username: str = ""
    password: str = field(default="", repr=False)
    renewed_at: Instant = Instant(0.0)


@wire_message("images.login", to="images", at=At.LEADER, roles=NODES)
@frozen
class GetRegistryLogin(Request[RegistryLoginReply]):
    """Get the credentials for a registry that the calling node pulls from. Fails with DENIED if no task on that node
    needs the credentials.
    """

    host: str


# --- for operators -------------------------------------------------------------------------------------------------
@frozen
class ImageView:
    """An image that nodes can fetch from each other, or that they have pulled for tasks."""

    name: Shown[str]
    digest: Shown[str]
    size_bytes: Shown[int]
    nodes: Shown[tuple[str, ...]]
    """The names of the nodes that have the image."""
    services: Shown[tuple[str, ...]] = ()
    """The services and stored revisions that need the image, newest revision first, as in `web 3, 2`."""
    trouble: Redacted[tuple[str, ...]] = ()
    """The services and stored revisions that need the image. Each entry is a service name followed by its revision
    numbers, newest first, such as `web 3, 2`.
    """
    is_pulled: Shown[bool] = False
    """Whether the nodes have pulled the image from a registry."""


@wire_message("images.list", to="images", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListImages(Request[tuple[ImageView, ...]]):
    """List all images that a node can serve to other nodes or has pulled for a task, sorted by name."""


@wire_message("images.lookup", to="images", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class LookUpImage(Request[str]):
    """Return the digest of the cluster's newest image of this name that the service may use by name, or an empty string."""

    image: str
    service: str
    stack: str = ""
    """The stack that the service is or will be in, if any."""


@frozen
class NewerImage:
    """A service whose image was released after another image of that name was built, tagged or pushed."""

    service: Shown[str]
    age_s: Shown[float]
    """The seconds since that release."""
    is_replacement: Shown[bool]
    """Whether the image that the deploy has found is a leftover, rather than a build that has yet to be released."""


@wire_message("images.find_newer", to="images", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class FindNewerImage(Request[NewerImage | None]):
    """Find out whether one of the services has a newer image than the one that a deploy has found under the same name."""

    services: tuple[str, ...]
    digest: str = ""
    """The found image's digest, or empty if the cluster does not have the image."""
    tag_age_s: float | None = None
    """The seconds since the found image was last built or tagged. Without it, the time of its last push counts."""


@wire_message("images.spread", to="images", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.IMAGE_OWNER)
@audited(lambda m: describe_host_change("image.distribute", m.digest))
@frozen
class SpreadImage(Request[tuple[str, ...]]):
    """Distribute an image to the named nodes, or to all nodes that can run it. The reply is sent immediately and lists
    the names of the target nodes.
    """

    digest: Unrestricted[str]
    nodes: Unrestricted[tuple[str, ...]] = ()


@wire_message("images.remove", to="images", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_host_change("image.remove", *m.images))
@frozen
class RemoveImages(Request[tuple[ImageView, ...]]):
    """Atomically delete images from all nodes that fetched them: either all of the images are deleted, or none.

    Fails with PRECONDITION, listing the services, if any service still needs one of the images.
    """

    images: tuple[str, ...]
    """The image names or digest prefixes."""


@frozen
class PrunableImage:
    """An image that a node can delete."""

    node: str
    name: str
    digest: str
    size_bytes: int


@wire_message("images.prune", to="images", at=At.LEADER, roles=OPERATORS)
@audited(
    lambda m: describe_host_change("image.prune", detail=f"keep {m.keep}" if m.keep else "", is_dry_run=m.plan_only)
)
@frozen
class PruneImages(Request[tuple[PrunableImage, ...]]):
    """Make nodes delete the images that nothing needs. Replies immediately with the list of images."""

    plan_only: bool = False
    keep: int = field(default=0, metadata=since(Feature.ROLLBACK_PRUNING))
    """The number of earlier versions of each service and stack whose images stay, or 0 for all that are stored."""


@wire_message("images.unused", to="images", at=At.LEADER, roles=NODES)
@frozen
class ReportUnusedImages(Request[None]):
    """Report the unused images in the calling node's engine, excluding the images that swarm distributes between nodes."""

    ticket: int
    images: tuple[PrunableImage, ...]


@frozen
class UnusedImages:
    """The images that nodes can delete, and the names of the nodes that did not report."""

    images: tuple[PrunableImage, ...]
    silent: tuple[str, ...] = ()


@wire_message("images.prune_all", to="images", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_host_change("image.prune", detail="all", is_dry_run=m.plan_only))
@frozen
class PruneAllImages(Request[UnusedImages]):
    """Make nodes delete every image in their engines that no container uses and no revision needs.

    Replies once all nodes have reported those images.
    """

    plan_only: bool = False


@wire_message("images.renew_login", to="images", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("registry.renew-login", m.host))
@frozen
class RenewRegistryLogin(Request[None]):
    """Run a registry's login command on the leader now. If the command fails, the request fails with PRECONDITION and
    includes the command's error.
    """

    host: str


@wire_message("images.create_login", to="images", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("registry.login", m.host))
@frozen
class CreateRegistryLogin(Request[None]):
    """Run a command that prints a registry's password on the leader, and store the login only if the command succeeds."""

    host: str
    username: str
    command: str = field(repr=False)


# --- local requests ------------------------------------------------------------------------------------------------
@frozen
class OfferProgress:
    """A progress message for `OfferImage`. The last item identifies the image."""

    text: str = ""
    digest: str = ""
    """The digest of the image's manifest. Set only in the last item."""
    size_bytes: int = 0


@wire_message("images.offer", to="carrier", at=At.NODE, roles=LOCAL_ONLY)
@audited(lambda m: describe_host_change("image.offer", m.image))
@frozen
class OfferImage(Subscribe[OfferProgress]):
    """Make an image in the local engine available to other nodes. The stream ends once the leader knows about it.

    Fails with NOT_FOUND if the engine does not have the image, and with PRECONDITION if this node has no engine that
    can export images.
    """

    image: str


@frozen
class ImageOrigin:
    """The origin of a local image."""

    is_built: bool | None
    """Whether the image was built on this host, or None if the engine does not report it."""
    digests: tuple[str, ...] = ()
    """The image's registry digests."""
    offered: str = ""
    """The digest under which the image is already offered to other nodes."""
    tag_age_s: float | None = None
    """The seconds since a user last built, tagged or loaded the image, or None if that is unknown."""


@wire_message("images.resolve", to="carrier", at=At.NODE, roles=LOCAL_ONLY)
@audited(AuditScope.DENIALS)
@frozen
class ResolveImage(Request[str]):
    """Resolve an image to its registry digest with the cluster's credentials. Fails if there are no credentials or no
    such image.
    """

    image: str


@wire_message("images.inspect_registry", to="carrier", at=At.NODE, roles=LOCAL_ONLY)
@audited(AuditScope.DENIALS)
@frozen
class InspectRegistryImage(Request[ImagePlatforms]):
    """Like `ResolveImage`, but also return the image's platforms."""

    image: str


@wire_message("images.origin", to="carrier", at=At.NODE, roles=LOCAL_ONLY)
@audited(AuditScope.DENIALS)
@frozen
class GetImageOrigin(Request[ImageOrigin]):
    """Find out whether an image was built on this host. Fails in the same cases as `OfferImage`."""

    image: str
