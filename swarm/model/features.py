"""Lists the protocol version that introduced each feature, and provides the declarations that tie data to a feature.

Clusters are upgraded node by node, so versions can be mixed. A node ignores fields that it does not know, and a manager
halts on a kind of object that it does not know. Such data is therefore withheld: an older manager is not asked to store
it, and an older node does not run it. Each addition says so where it is declared:

    @class_since(Feature.ALERTS)
    @frozen
    class Alert: ...

    cpuset: str = field(default="", metadata=since(Feature.CPUSET, needs=Reader.NODE))
    started_at: Instant = field(default=NEVER, metadata=ungated("it is only displayed"))

`versions.py` computes what a value needs from these declarations, and `view.versions` says what the cluster supports.
"""

# the features of one release share its version

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Any, TypeVar

from swarm.classes import frozen

_Class = TypeVar("_Class", bound=type)


class Feature(IntEnum):
    """The protocol version that introduced each feature. Features of the same version are equal."""

    FILES_AND_NETWORKS = 2
    """Secrets, configs, networks and container security options."""
    NETWORK_OPTIONS = 3
    """Network options, small subnets, ports bound to one address, and containers' DNS and PID settings."""
    PROCESS_HEALTH = 3
    """Health checks for plain processes."""
    ENDPOINT_MODE = 4
    """Virtual IPs for services. Managers store the virtual IPs. An older node resolves a service's name to its tasks'
    addresses instead.
    """
    INGRESS_PORTS = 4
    """The routing mesh, which publishes ports on every node."""
    CONTAINER_DETAILS = 4
    """The OOM score adjustment, the health check start interval, and bind mount options."""
    ATTACHABLE_NETWORKS = 4
    """Attachable networks, which every node joins. Only managers need to support it."""
    SWAP_LIMIT = 4
    """Swap limits."""
    TUNNELS = 4
    """Encrypted tunnels between nodes, networks that require them, and tunnel key rotation."""
    ROOT_ROTATION = 4
    """Root rotation and external CAs."""
    LOCKED_MANAGERS = 4
    """Autolock, with which managers encrypt their data with an unlock key."""
    LIMITED_TOKENS = 4
    """Join tokens that expire or have a limited number of uses."""
    IPV6_NETWORKS = 4
    """IPv6 networks."""
    NODE_DIAGNOSTICS = 4
    """Nodes run self-checks for `swarm doctor`."""
    RETIRED_CERTIFICATES = 5
    """The revocation of managers' certificates before they expire."""
    DEVICES = 5
    """Access to a node's devices from containers."""
    ADDRESS_POOLS = 6
    """Custom address pools for network subnets."""
    SMALL_NETWORKS = 6
    """Networks whose node range size is stored rather than derived from the subnet."""
    ISOLATION = 6
    """Privileged containers, host namespaces, GPUs and alternative OCI runtimes."""
    START_ORDER = 6
    """Start dependencies between services. Only managers need to support it."""
    SCHEDULES = 6
    """Cron schedules for jobs. Only managers need to support it."""
    AUTOSCALING = 6
    """Autoscaling. Older nodes send no metric samples, and are treated as not responding."""
    AT_MOST_ONE = 6
    """At-most-one tasks, which a node stops when the managers do not respond."""
    VOLUME_AFFINITY = 6
    """Volume affinity, and the option to disable it. Older managers do not know volume objects."""
    NODE_FENCING = 6
    """Fencing, by which an operator confirms that a node is off. Only managers need to support it."""
    CSI_VOLUMES = 6
    """CSI volumes. Older managers do not know these objects, and older nodes cannot mount them."""
    USER_ACCOUNTS = 6
    """Users with their own certificates, which managers distinguish from nodes."""
    FILE_TEMPLATES = 6
    """Templated secrets and configs, which each task's node expands."""
    SECRET_DRIVERS = 6
    """Secrets whose content comes from a driver. Only managers need to support it."""
    REFUSED_PRIVILEGES = 6
    """Nodes report their devices and can refuse tasks that need host privileges."""
    REBALANCING = 6
    """Automatic rebalancing onto newly available nodes. Only managers need to support it."""
    STUCK_TASKS_STOP = 6
    """The option for a drain to stop tasks that fit on no other node."""
    VOLUME_GENERATIONS = 7
    """Marker files that identify a volume's data, volume generations in the store, and a limit on the age of a
    replica for failover.
    """
    ACCESS_CONTROL = 8
    """Confinement of deployers' revisions, quotas and the audit log. An older node runs confined tasks without
    checking them.
    """
    TASK_FAILURES = 9
    """The records of failed tasks. Older managers do not know these objects."""
    DORMANT_JOBS = 9
    """Dormant jobs. An older manager would drop the flag, and run the job once it leads."""
    JOB_TIME_LIMIT = 9
    """Time limits for job runs. Only managers need to support it."""
    PREFETCH = 9
    """Nodes pull an update's image before the old task stops. An update does not wait for the image on an older node,
    or while a manager is older.
    """
    ALERTS = 9
    """Alerts and webhooks. Older managers do not know these objects, and older nodes do not report nearly full disks."""
    ONE_OFF_TASKS = 9
    """One-off tasks. An older manager or node would treat such a task as a replica."""
    RELEASES = 9
    """Stacks and their releases to the store. Older managers do not know these objects."""
    ACCESS_TOKENS = 9
    """Users' access tokens, login records, and credentials in audit records. Only managers need to support it."""
    IMAGE_UPLOADS = 9
    """Image uploads over a login, and the platforms and additional names of a node's images."""
    PORT_FORWARD = 9
    """Port forwarding. The task's node and each manager on the route need to support it."""
    ROUTES = 10
    """Routes, hidden ports, and the certificates of routed hosts. Older managers do not know these objects, and older
    nodes run no proxy.
    """
    BACKUPS = 11
    """Backup targets, and backups, restores, exports and imports of volumes. Older managers do not know these
    objects, and older nodes run no backup jobs.
    """
    CRON_INTERVALS = 12
    """`@every` schedules and the seconds field. An older leader could not parse them."""
    CSI_DIRECTORIES = 12
    """Owners and subpaths for CSI volumes. An older manager would drop the owner, and an older node would ignore it
    and mount the whole volume.
    """
    GO_TEMPLATES = 12
    """Go's full template language. Older nodes reject or misread anything but basic templates, and an older leader
    would assign them such tasks. See `FileTable.compute_template_version`.
    """
    IMAGE_PLATFORMS = 12
    """The platforms of a registry's image to a service's spec. Only managers need to support it."""
    GPU_VENDORS = 12
    """The vendors and capabilities of GPUs, and CDI devices. An older node can still run a task that only asks for
    NVIDIA, because the leader chooses its GPUs.
    """
    CPUSET = 12
    """CPU sets. An older manager would drop the set, and an older node would use all of its CPUs."""
    DATA_SAFETY = 13
    """The `writers` setting of mounts, and the nodes' reports of their data directories. Older managers do not know
    these reports, and older nodes start a second writer on a database's directory.
    """
    CONDITIONS = 13
    """Alerts for blocked volumes and paused updates. An older leader would never resolve them."""
    RELEASE_WARNINGS = 13
    """The warnings of a release that has succeeded. Only managers need to support it."""
    LAST_ACCESS_RULES = 13
    """The records of the access rules of the hosts that services have left. Only managers need to support them."""
    ROUTE_OPTIONS = 13
    """Prefix stripping, timeouts, compression, maintenance pages and access rules for one path. An older proxy would
    ignore them.
    """
    PROXY_PROTOCOL = 13
    """The PROXY protocol from trusted proxies, whose connections an older proxy would refuse."""
    VERIFICATION = 13
    """Verifications of backups, and their schedules. An older node would run such a task on the live volumes."""
    DETACHED_RUNS = 13
    """One-off tasks without a client, which an older node would stop."""
    BACKUP_ORIGINS = 13
    """The writer and lineage of each backup, and the records of damage. An older node tags no snapshot, and repairs no
    repository.
    """
    REHEARSALS = 13
    """The mark of a rehearsal, whose tasks an older node would not confine."""
    BACKUP_PASSWORDS = 13
    """Changes of a backup target's password. An older leader would forget the former passwords."""
    BUCKET_LOOKUP = 13
    """The `S3_BUCKET_LOOKUP` variable of a backup target. An older node refuses to use such a target."""
    ONE_SHOT_SERVICES = 13
    """Compose services without a restart policy that complete. An older leader would restart them."""
    STALLED_RUNTIMES = 13
    """`NodeDescription.stalled`. An older node reports a slow runtime in the same way as a stopped one."""
    SHIPPED_FILES = 13
    """Local directories and private files that a stack ships as archives. An older node would mount the archive itself."""
    PROJECT_PATHS = 13
    """The project path of a volume. An older node creates no subpaths in such a volume, and copies the image's files."""
    HOST_CHECKS = 13
    """Requests that check a node's host for what a task needs, and the stored results for the sources of bind mounts."""
    COMPOSE_IMPORTS = 13
    """The requests of `swarm import compose`, and the settings that later deploys keep for it."""
    AUTOMATIC_ORDER = 13
    """The automatic `start-first` order. An older leader would also apply it to an image that declares a volume."""
    UNHEALTHY_TASKS = 14
    """The alert `tasks-unhealthy`, which an older leader would never resolve."""
    RECOVERY_WAITS = 14
    """A verification waits for its database's recovery. An older node reports after ten seconds."""
    LEASE_TERMS = 14
    """Leases that last longer than 15 seconds. An older leader would replace such a task while it still runs."""
    OUTAGE_ROLLBACKS = 14
    """Rolling back a service whose failed update left a route without a task. An older leader would roll back the stack."""
    LEFT_DATA = 14
    """The alert `data-left-behind`, which an older leader would never resolve."""
    SERVED_DATABASES = 14
    """The rule that a slot keeps its database. An older manager would drop the user's choice to give one up."""
    PATH_RECORDS = 14
    """The records of a stack's project paths, and the copy with which a bind mount becomes a volume."""
    ROLLBACK_PRUNING = 14
    """Pruning the images of old rollback targets. An older leader or node would keep them."""
    CREATED_DIRECTORIES = 14
    """A deploy creates the missing source of a bind mount. An older node does not know the request."""
    MEMBERS = 14
    """Services whose replicas keep each other's data. An older leader would stop several, and an older node would not
    check whether one is ready.
    """
    KEPT_LOGS = 14
    """Nodes keep the output of removed tasks, and read logs up to a given time. An older node supports neither."""
    USAGE_HISTORY = 14
    """Nodes keep a day of their resource usage. An older node does not know the request."""
    EARLY_WARNINGS = 14
    """The alerts for repeated failures, low memory and expiring tokens, which an older leader would never resolve."""
    ALERT_CAUSES = 14
    """The cause of an alert. An older leader posts every alert as a message of its own."""
    SSH_KEYS = 14
    """Users' SSH keys, which the managers install in an account without a shell. Only managers need to support them."""


VERSION = int(max(Feature))
"""The protocol version of this release, which each node reports. All features that have not been released yet share the
highest version number.
"""


class Reader(IntEnum):
    """Who has to understand a value. Each member includes those before it."""

    STORE = 1
    """Every Raft member, once the value is stored. A manager may drop it from a request without harm."""
    MANAGER = 2
    """Also each manager that handles a request with the value."""
    NODE = 3
    """Also the node that runs the task or joins the network."""


@frozen
class Gate:
    """The declaration that a field's value, or an instance of a class, needs a feature."""

    feature: Feature
    needs: Reader
    when: Callable[[Any], object] | None


UNGATED = "ungated"
"""The key in a field's metadata under which `ungated` records its reason."""
CLASS_GATES: dict[type, tuple[Gate, ...]] = {}
"""The gates that `class_since` has declared."""


def since(
    feature: Feature, *, needs: Reader = Reader.MANAGER, when: Callable[[Any], object] | None = None
) -> dict[object, object]:
    """Return the metadata of a field that needs `feature` whenever it differs from its default.

    With `when`, only the values for which it returns true need the feature. Combine several gates with `|`.
    """
    return {Gate(feature, needs, when): None}


def ungated(reason: str) -> dict[object, object]:
    """Return the metadata of a field that an older version may drop, with all that it contains, for the given reason."""
    return {UNGATED: reason}


def class_since(
    feature: Feature, *, needs: Reader = Reader.MANAGER, when: Callable[[Any], object] | None = None
) -> Callable[[_Class], _Class]:
    """Return a decorator for a class whose instances need `feature`: all of them, or those for which `when` is true."""

    def declare(cls: _Class) -> _Class:
        # attrs replaces a class in order to add slots, so a gate on the original would never be found.
        assert "__attrs_attrs__" in vars(cls), "put @class_since above @frozen"
        CLASS_GATES[cls] = (*CLASS_GATES.get(cls, ()), Gate(feature, needs, when))
        return cls

    return declare
