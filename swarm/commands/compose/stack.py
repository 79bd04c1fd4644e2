"""Turns a whole Compose file into a stack: the networks, secrets, configs and services that it asks for. Pure.

Files are read through a function that the caller passes, and all problems are reported together, by line and key.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from attrs import evolve, field, frozen

from swarm.commands.compose import order
from swarm.commands.compose.attachments import DEFAULT_NETWORK
from swarm.commands.compose.network_mode import container_name
from swarm.commands.compose.scope import BRIDGE, HOST, ComposeScope, content, in_cluster
from swarm.commands.compose.service import is_left_out, service_spec
from swarm.commands.compose.source.files import ComposeFile, read_files
from swarm.commands.compose.source.paths import Read, absolute
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.values import Fields, Findings, Place
from swarm.commands.compose.volumes import COPIES, SPEC, cluster_spec, copies, problems
from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import NetworkSpec, subnet_problem
from swarm.model.labels import STACK_LABEL
from swarm.model.rules.secret_rules import TEMPLATES, file_problems
from swarm.model.rules.validate import name_problem
from swarm.model.specs import ANYWHERE, EXTERNAL, DriverVolumeSpec, Labels, Mount, ServiceSpec
from swarm.model.states import FileKind, MountType
from swarm.wire.messages.volumes import SetCopies

MTU_OPTION = "com.docker.network.driver.mtu"


@frozen
class StackFile:
    """A secret or config of the stack."""

    kind: FileKind
    name: str
    data: bytes = field(repr=False)
    labels: Labels = field(factory=dict)
    template: str = ""
    """See `ClusterFile`."""
    driver: str = ""
    """See `ClusterFile`."""


@frozen
class ExternalObject:
    """Something that is created outside the stack and must exist."""

    kind: str
    """`network`, `secret` or `config`."""
    name: str
    where: str
    """The line and key that ask for it."""


@frozen
class Stack:
    """What must exist in the cluster, each object with its name there."""

    name: str
    networks: tuple[NetworkSpec, ...]
    files: tuple[StackFile, ...]
    services: tuple[ServiceSpec, ...]
    needs: tuple[ExternalObject, ...] = ()
    warnings: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    """Services of the file whose profiles are not wanted now: they are neither created nor changed nor removed."""
    copies: tuple[SetCopies, ...] = ()
    """Volumes that other nodes are to keep a copy of."""
    volumes: tuple[DriverVolumeSpec, ...] = ()
    """Volumes that drivers make."""
    built: tuple[str, ...] = ()
    """Services whose images are built."""


def read_stack(name: str, sources: Sequence[ComposeFile], environment: Mapping[str, str], read: Read) -> Stack:
    """The stack that the files describe. Raises `ComposeError` with everything that is wrong."""
    wrong_name = name_problem(name, "stack")
    if wrong_name:
        raise ComposeError([wrong_name])
    tree, environment, unset = read_files(name, sources, environment, read)
    findings = Findings()
    top = Place(tree, "", "", findings).fields("")
    parts = _Parts(name, sources[0].directory, environment, read)
    described = top["services"].entries()
    services = {key: it for key, it in described.items() if not is_left_out(it, environment)}
    left_out = [key for key in described if key not in services]
    if not services:
        but = ", but for those with profiles, of which COMPOSE_PROFILES names none" if described else ""
        findings.problems.append(f"{sources[0].name}: there is no service in it{but}")
    networks = parts.networks(
        {DEFAULT_NETWORK: Place(None, f"networks.{DEFAULT_NETWORK}", "", findings), **top["networks"].entries()}
    )
    volumes = {key: parts.volume(key, place) for key, place in top["volumes"].entries().items()}
    files = {
        (kind, key): parts.file(kind, key, place)
        for kind in FileKind
        for key, place in top[f"{kind.value}s"].entries().items()
    }
    local = {key: found.name for key, found in networks.items() if _is_local(found)}
    scope = ComposeScope(
        name,
        sources[0].directory,
        environment,
        read,
        networks={key: found.name for key, found in networks.items() if key not in local},
        local_networks=local,
        volumes=volumes,
        files={key: found.name for key, found in files.items()},
        services=frozenset(services),
        left_out=frozenset(left_out),
        containers={container_name(place): key for key, place in services.items() if container_name(place)},
        completed=order.completed(services),
    )
    found = order.without_stopped([service_spec(place, key, scope) for key, place in services.items()])
    if not findings.problems:
        found = order.without_circles(Place(None, "depends_on", sources[0].name, findings), name, found)
    specs = tuple(found)
    for spec, place in zip(specs, services.values(), strict=True):
        parts.take("service", spec.name, place)
    findings.problems.extend(f"{sources[0].name}: {text}" for text in problems(parts.copies, specs))
    if findings.problems:
        raise ComposeError(findings.problems, unset)
    used = {("network", use.name) for spec in specs for use in spec.task.networks}
    used |= {(use.kind.value, use.name) for spec in specs for use in spec.task.files}
    return Stack(
        name,
        networks=tuple(
            [it for it in networks.values() if isinstance(it, NetworkSpec) and ("network", it.name) in used]
        ),
        files=tuple([it for it in files.values() if isinstance(it, StackFile)]),
        services=specs,
        needs=tuple(
            [
                it
                for it in (*networks.values(), *files.values())
                if isinstance(it, ExternalObject) and (it.kind, it.name) in used
            ]
        ),
        warnings=(
            *unset,
            *[f"service {key} is left out: COMPOSE_PROFILES names none of its profiles" for key in left_out],
            *findings.warnings,
        ),
        left_out=tuple([in_cluster(name, key) for key in left_out]),
        copies=tuple(parts.copies),
        volumes=tuple(parts.volumes),
        built=tuple([spec.name for spec, it in zip(specs, services.values(), strict=True) if "build" in it.entries()]),
    )


def _is_local(network: NetworkSpec | ExternalObject) -> bool:
    """Whether every machine has the network, so that nothing is to be made or looked for."""
    return network.name == HOST or (isinstance(network, ExternalObject) and network.name == BRIDGE)


@frozen
class _Parts:
    """Reads the sections beside `services`."""

    stack: str
    directory: str
    environment: Mapping[str, str]
    read: Read
    _taken: dict[tuple[str, str], str] = field(factory=dict)
    """Kind and lower-case name in the cluster to the key that has it."""
    copies: list[SetCopies] = field(factory=list)
    volumes: list[DriverVolumeSpec] = field(factory=list)

    def take(self, kind: str, name: str, place: Place) -> None:
        """Claim a name for one key: each deploy would write two objects with the same name over each other."""
        other = self._taken.setdefault((kind, name.casefold()), place.path)
        if other != place.path:
            place.refuse(
                f"its name in the cluster, {name}, is that of {other} too; small and capital letters are the same"
            )

    def networks(self, places: Mapping[str, Place]) -> dict[str, NetworkSpec | ExternalObject]:
        found: dict[str, NetworkSpec | ExternalObject] = {}
        for key, place in places.items():
            fields = place.fields("networks.NAME")
            external = self._external("network", key, fields)
            if external is not None:
                found[key] = external
                continue
            driver = fields["driver"].text("overlay")
            if driver == "bridge":
                fields["driver"].warn("ignored: networks span all nodes")
            elif driver != "overlay":
                fields["driver"].refuse(f"there is no driver {driver}: leave it out")
            ipam = fields["ipam"].fields("networks.NAME.ipam")["config"].items()
            subnets = []
            for item in ipam:
                subnet = item.fields("networks.NAME.ipam.config[]")["subnet"]
                text = subnet.text()
                subnets.append(text)
                problem = networks_ipv6.subnet_problem(text) if networks_ipv6.is_ipv6(text) else subnet_problem(text)
                self._check(subnet, problem if text else None)
            has_ipv6 = fields["enable_ipv6"].switch()
            subnet_text, subnet_ipv6 = _by_family(subnets, fields["ipam"])
            if subnet_ipv6 and not has_ipv6:
                fields["ipam"].refuse(f"subnet {subnet_ipv6} needs `enable_ipv6: true`")
            name, labels = fields["name"].text() or in_cluster(self.stack, key), self._labels(fields)
            found[key] = NetworkSpec(
                name,
                subnet_text,
                labels,
                fields["internal"].switch(),
                *_options(fields["driver_opts"]),
                fields["attachable"].switch(),
                has_ipv6,
                subnet_ipv6,
            )
            self.take("network", name, place)
            self._check(place, name_problem(name, "network"))
        return found

    def volume(self, key: str, place: Place) -> Mount:
        """A mount of the volume, without a target."""
        fields = place.fields("volumes.NAME")
        external = self._external("volume", key, fields)
        if external is not None:
            return Mount("", external.name, MountType.VOLUME, options=(EXTERNAL,))
        driver, options = fields["driver"].text(), fields["driver_opts"].mapping()
        device = options.get("device", "")
        if "bind" in options.get("o", "").split(",") and device and not device.startswith("/"):
            options["device"] = absolute(device, self.directory, self.environment)
            fields["driver_opts"].warn(f"{device} is {options['device']} of each node that runs a task")
        mount = Mount(
            "",
            self._name(key, fields),
            MountType.VOLUME,
            driver=driver,
            driver_options=options,
            labels=self._labels(fields),
            options=(ANYWHERE,) if fields["x-home"].word("any", default="") else (),
        )
        if SPEC in fields:
            self.volumes.append(cluster_spec(fields[SPEC], mount))
            return Mount("", mount.source, MountType.CLUSTER)
        self.copies.extend(copies(fields[COPIES], mount))
        return mount

    def file(self, kind: FileKind, key: str, place: Place) -> StackFile | ExternalObject:
        already_wrong = len(place.findings.problems)
        fields = place.fields(f"{kind.value}s.NAME")
        external = self._external(kind.value, key, fields)
        if external is not None:
            return external
        ways = ["file", "environment", "content" if kind is FileKind.CONFIG else "driver"]
        given = [way for way in ways if way in fields]
        name = self._name(key, fields)
        self.take(kind.value, name, place)
        if len(given) != 1:
            place.refuse(f"it needs one of {', '.join(ways)}; or external: true, if it exists already")
            return StackFile(kind, name, b"")
        source, data, driver = fields[given[0]], b"", ""
        if given == ["driver"]:
            driver = source.text()
        elif given == ["file"]:
            data = content(source, absolute(source.text(), self.directory, self.environment), self.read)
        elif given == ["environment"]:
            if source.text() not in self.environment:
                source.refuse(f"variable {source.text()} is not set")
            data = self.environment.get(source.text(), "").encode(errors="surrogateescape")
        else:
            data = source.text().encode()
        if len(place.findings.problems) == already_wrong:
            self._check(place, *file_problems(kind, name, data, driver))
        template = fields["template_driver"].word(TEMPLATES, default="")
        return StackFile(kind, name, data, self._labels(fields), template, driver)

    def _external(self, kind: str, key: str, fields: Fields) -> ExternalObject | None:
        """The external object that these fields refer to; None if the stack creates it.

        `external: {name: NAME}` is the old syntax.
        """
        external = fields["external"]
        if isinstance(external.value, dict):
            name = external.entries().get("name", evolve(external, value=None)).text(key)
        elif external.switch():
            name = fields["name"].text() or key
        else:
            return None
        for other in fields.besides("external", "name"):
            other.warn("ignored: it is external, so the stack does not change it")
        return ExternalObject(kind, name, f"{external.line}: {fields.place.path}")

    def _name(self, key: str, fields: Fields) -> str:
        return fields["name"].text() or f"{self.stack}_{key}"

    def _labels(self, fields: Fields) -> Labels:
        return {**fields["labels"].mapping(), STACK_LABEL: self.stack}

    def _check(self, place: Place, *problems: str | None) -> None:
        for problem in filter(None, problems):
            place.refuse(problem)


def _by_family(subnets: Sequence[str], ipam: Place) -> tuple[str, str]:
    """The IPv4 and the IPv6 subnet; two of one family are a problem."""
    try:
        return networks_ipv6.by_family(filter(None, subnets))
    except ValueError as error:
        ipam.refuse(str(error))
        return "", ""


def _options(options: Place) -> tuple[int, bool]:
    """The MTU, and whether the network must be encrypted; others are problems."""
    mtu, is_encrypted = 0, False
    for name, place in options.pairs().items():
        if name == MTU_OPTION:
            mtu = place.number()
        elif name == "encrypted":
            is_encrypted = place.text("true").lower() != "false"
        elif name == "com.docker.network.bridge.name":
            place.warn("ignored: the cluster calls its bridges swarm-1, swarm-2 and so on")
        else:
            place.refuse(f"there is no such option; networks have {MTU_OPTION} and encrypted")
    return mtu, is_encrypted
