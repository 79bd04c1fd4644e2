"""Converts a complete Compose file into a stack: its networks, secrets, configs and services.

Files are read through a function that the caller provides. All problems are reported together, by line and key.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Interface

from attrs import asdict, evolve, field

from swarm.classes import frozen
from swarm.commands.compose import order
from swarm.commands.compose.attachments import DEFAULT_NETWORK, parse_writers
from swarm.commands.compose.backups import BACKUP_KEY, parse_backup
from swarm.commands.compose.network_mode import find_undeclared_network, get_container_name
from swarm.commands.compose.project_paths import PATHS_KEY, ProjectPath, collect_paths, read_path_aliases
from swarm.commands.compose.scope import BRIDGE_NETWORK, HOST_NETWORK, ComposeScope, qualify_name, read_file_content
from swarm.commands.compose.service import build_service_spec, is_excluded_by_profiles, read_profiles
from swarm.commands.compose.source.env_files import VariableSources
from swarm.commands.compose.source.files import ComposeFile, load_compose_files
from swarm.commands.compose.source.paths import FileReader, make_absolute
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.values import ComposeDiagnostics, ComposeSection, ComposeValue
from swarm.commands.compose.volumes import (
    CLUSTER_SPEC_KEY,
    REPLICATION_KEY,
    find_failover_problems,
    parse_cluster_spec,
    parse_replication,
)
from swarm.commands.compose.volumes_from import inherit_volumes
from swarm.commands.compose.wording import LEFT_OUT_SERVICES
from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import SUBNET_PREFIX_LENGTH_MAX, NetworkSpec, find_subnet_problem
from swarm.model.labels import STACK_LABEL
from swarm.model.rules.secret_rules import TEMPLATE_DRIVER, find_file_problems
from swarm.model.rules.validate import find_name_problem
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, EXTERNAL_VOLUME_OPTION, CsiVolumeSpec, Labels, Mount, ServiceSpec
from swarm.model.stacks import ExternalObject, PathCopy, PathRecord, StackDeclaration, VolumeBackup, VolumeCopies
from swarm.model.stacks import StackFile as StackFile
from swarm.model.states import FileKind, MountType
from swarm.wire.messages.volumes import SetVolumeReplication

MTU_OPTION = "com.docker.network.driver.mtu"
_DEFAULT_BRIDGE_OPTIONS = {
    "com.docker.network.bridge.default_bridge": "false",
    "com.docker.network.bridge.enable_icc": "true",
    "com.docker.network.bridge.enable_ip_masquerade": "true",
    "com.docker.network.bridge.host_binding_ipv4": "0.0.0.0",
    "com.docker.network.enable_ipv6": "false",
}
"""The options of Docker's bridge driver that are accepted with their default value, which has no effect."""
DEFAULT_PLATFORM_VARIABLE = "DOCKER_DEFAULT_PLATFORM"


@frozen
class Stack:
    """The desired state of a stack, with every object under its name in the cluster."""

    name: str
    networks: tuple[NetworkSpec, ...]
    files: tuple[StackFile, ...]
    services: tuple[ServiceSpec, ...]
    needs: tuple[ExternalObject, ...] = ()
    warnings: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    """The services whose profiles are not active. They are not created, updated or removed."""
    copies: tuple[SetVolumeReplication, ...] = ()
    """The replication rules for the stack's volumes."""
    volumes: tuple[CsiVolumeSpec, ...] = ()
    """The stack's CSI volumes."""
    built: tuple[str, ...] = ()
    """The names of the services that have a `build` section."""
    backups: tuple[VolumeBackup, ...] = ()
    paths: tuple[ProjectPath, ...] = ()
    """The project paths, which `services` have as bind mounts until `commands/stacks/paths.py` resolves them."""
    declared_volumes: tuple[str, ...] = ()
    """The names of the top-level volumes, whether or not a service mounts them."""
    path_records: tuple[PathRecord, ...] = ()
    """What the project paths have been resolved to. See `StackDeclaration.paths`."""
    path_copies: tuple[PathCopy, ...] = ()
    build_platforms: tuple[tuple[str, ...], ...] = ()
    """Each list of platforms that the user has given the builder, in a `build` section or in the environment."""
    dotted_keys: Mapping[str, str] = field(factory=dict)
    """The Compose keys that contain a dot, by service name. Such a key cannot be derived from the service's name."""
    creatable_paths: tuple[str, ...] = ()
    """See `DeployStack.creatable_paths`."""
    private_paths: tuple[str, ...] = ()
    """See `StackDeclaration.private_paths`."""
    build_secrets: tuple[str, ...] = ()
    """The names of the secrets that only builds use. They stay on the building machine, and are not among `files`."""

    def get_service_key(self, name: str) -> str:
        """Return the key that a service has in the Compose file."""
        return self.dotted_keys.get(name) or name.removeprefix(f"{self.name}_")

    def to_declaration(self) -> StackDeclaration:
        """Return the part of the stack that is sent to the cluster."""
        copies = tuple([VolumeCopies(**asdict(request, recurse=False)) for request in self.copies])
        return StackDeclaration(
            self.name,
            self.networks,
            self.files,
            self.services,
            self.needs,
            self.left_out,
            copies,
            self.volumes,
            self.backups,
            self.path_records,
            self.path_copies,
            private_paths=self.private_paths,
        )


def read_stack(
    name: str,
    sources: Sequence[ComposeFile],
    environment: Mapping[str, str],
    read_file: FileReader,
    *,
    reads_dotenv: bool = True,
    named: Collection[str] = (),
    variables: VariableSources | None = None,
) -> Stack:
    """Return the stack that the files describe. Raises `ComposeError` with all errors found.

    As in Docker Compose, the profiles of the services that the user has `named` are active. The sources of the
    variables are recorded in `variables`.
    """
    wrong_name = find_name_problem(name, "stack")
    if wrong_name:
        raise ComposeError([wrong_name])
    variables = variables or VariableSources()
    tree, environment, unset = load_compose_files(
        name, sources, environment, read_file, reads_dotenv=reads_dotenv, variables=variables
    )
    findings = ComposeDiagnostics()
    top = ComposeValue(tree, "", "", findings).fields("")
    parts = _TopLevelParser(name, sources[0].directory, environment, read_file)
    described = top["services"].entries()
    keys = {qualify_name(name, key): key for key in described}
    profiles = [
        it for full, key in keys.items() if key in named or full in named for it in read_profiles(described[key])
    ]
    services = {key: it for key, it in described.items() if not is_excluded_by_profiles(it, environment, profiles)}
    left_out = [key for key in described if key not in services]
    if not services:
        profiles_note = ", except those with profiles, none of which is listed in COMPOSE_PROFILES" if described else ""
        findings.problems.append(f"{sources[0].name}: the file has no services{profiles_note}")
    networks = parts.parse_networks(
        {DEFAULT_NETWORK: ComposeValue(None, f"networks.{DEFAULT_NETWORK}", "", findings), **top["networks"].entries()}
    )
    volumes = {key: parts.parse_volume(key, element) for key, element in top["volumes"].entries().items()}
    declared_files = {(kind, key): it for kind in FileKind for key, it in top[f"{kind.value}s"].entries().items()}
    # Only the builder needs a build's secrets, so their content may be missing or unfit for the cluster.
    for_builds = {(FileKind.SECRET, key) for key in _list_build_secrets(described.values())} & declared_files.keys()
    files = {
        key: parts.parse_file(*key, _ignore_findings(element) if key in for_builds else element)
        for key, element in declared_files.items()
    }
    local = {key: network.name for key, network in networks.items() if _is_host_local_network(network)}
    scope = ComposeScope(
        name,
        sources[0].directory,
        environment,
        read_file,
        networks={key: network.name for key, network in networks.items() if key not in local},
        local_networks=local,
        volumes=volumes,
        files={key: file.name for key, file in files.items()},
        services=frozenset(services),
        left_out=frozenset(left_out),
        containers={
            get_container_name(element): key for key, element in services.items() if get_container_name(element)
        },
        completed=order.find_awaited_jobs(services),
        path_aliases=read_path_aliases(top[PATHS_KEY], sources[0].directory, environment),
        variables=variables,
    )
    ordered = order.drop_stopped_dependencies(
        inherit_volumes(services, [build_service_spec(element, key, scope) for key, element in services.items()])
    )
    if not findings.problems:
        ordered = order.break_dependency_cycles(
            ComposeValue(None, "depends_on", sources[0].name, findings), name, ordered
        )
    specs, paths = collect_paths(scope.paths, list(order.add_link_dependencies(services, ordered)), top[PATHS_KEY])
    for spec, element in zip(specs, services.values(), strict=True):
        parts.claim_name("service", spec.name, element)
    findings.problems.extend(f"{sources[0].name}: {text}" for text in find_failover_problems(parts.copies, specs))
    backups = [
        rule for key, element in parts.backup_elements.items() for rule in parse_backup(element, volumes[key], specs)
    ]
    needed = {route.auth for spec in specs for route in spec.routes}
    needed |= {secret for volume in parts.volumes for secret in volume.secrets.values()}
    for key in sorted(for_builds):
        if files[key].name in needed:
            parts.parse_file(*key, declared_files[key])  # The cluster needs it too, so report its problems.
    build_secrets = [files.pop(key) for key in sorted(for_builds) if files[key].name not in needed]
    if findings.problems:
        raise ComposeError(findings.problems, unset)
    declared = {*networks, *[network.name for network in networks.values()]}
    for element in services.values():
        if undeclared := find_undeclared_network(element, declared):
            networks[undeclared.name] = undeclared
    # Only the networks and external objects that a service uses are created or required.
    used = {("network", use.name) for spec in specs for use in spec.task.networks}
    used |= {(use.kind.value, use.name) for spec in specs for use in spec.task.files}
    used |= {(FileKind.SECRET.value, route.auth) for spec in specs for route in spec.routes if route.auth}
    return Stack(
        name,
        networks=tuple(
            [
                network
                for network in networks.values()
                if isinstance(network, NetworkSpec) and ("network", network.name) in used
            ]
        ),
        files=tuple([file for file in files.values() if isinstance(file, StackFile)]),
        services=specs,
        needs=tuple(
            [
                resource
                for resource in (*networks.values(), *files.values())
                if isinstance(resource, ExternalObject) and (resource.kind, resource.name) in used
            ]
        ),
        warnings=(
            *unset,
            *LEFT_OUT_SERVICES.describe(left_out),
            *findings.warnings,
        ),
        left_out=tuple([qualify_name(name, key) for key in left_out]),
        copies=tuple(parts.copies),
        volumes=tuple(parts.volumes),
        backups=tuple(backups),
        paths=paths,
        build_platforms=_list_build_platforms(services.values(), environment),
        declared_volumes=tuple([volume.source for volume in volumes.values()]),
        built=tuple(
            [spec.name for spec, element in zip(specs, services.values(), strict=True) if "build" in element.entries()]
        ),
        dotted_keys={full: str(key) for full, key in keys.items() if "." in key},
        creatable_paths=tuple(sorted(path for path, may_create in scope.host_paths.items() if may_create)),
        build_secrets=tuple([file.name for file in build_secrets if isinstance(file, StackFile)]),
    )


def _list_build_secrets(services: Collection[ComposeValue]) -> set[str]:
    """Return the keys of the secrets that a `build` section names, and that no service mounts."""

    def list_secrets(owner: ComposeValue | None) -> set[str]:
        listed = None if owner is None else _ignore_findings(owner).entries().get("secrets")
        items = [] if listed is None else listed.items()
        return {(item.entries().get("source", item) if isinstance(item.value, dict) else item).text() for item in items}

    built = {key for service in services for key in list_secrets(_ignore_findings(service).entries().get("build"))}
    return built.difference(*map(list_secrets, services))


def _ignore_findings(element: ComposeValue) -> ComposeValue:
    return evolve(element, findings=ComposeDiagnostics())


def _list_build_platforms(
    services: Iterable[ComposeValue], environment: Mapping[str, str]
) -> tuple[tuple[str, ...], ...]:
    builds = [service.entries().get("build") for service in services]
    sections = [build.entries() for build in builds if build is not None and isinstance(build.value, dict)]
    lists = [
        tuple([str(it.value) for it in section["platforms"].items()]) for section in sections if "platforms" in section
    ]
    return tuple(filter(None, [*lists, tuple(environment.get(DEFAULT_PLATFORM_VARIABLE, "").split())]))


def _is_host_local_network(network: NetworkSpec | ExternalObject) -> bool:
    """Return True if the network exists on every host, so it does not need to be created or looked up."""
    return network.name == HOST_NETWORK or (isinstance(network, ExternalObject) and network.name == BRIDGE_NETWORK)


@frozen
class _TopLevelParser:
    """Parses the top-level sections other than `services`."""

    stack: str
    directory: str
    environment: Mapping[str, str]
    read: FileReader
    _taken: dict[tuple[str, str], str] = field(factory=dict)
    """A mapping from an object's kind and lowercase name in the cluster to the Compose key that uses that name."""
    copies: list[SetVolumeReplication] = field(factory=list)
    volumes: list[CsiVolumeSpec] = field(factory=list)
    backup_elements: dict[str, ComposeValue] = field(factory=dict)
    """The `x-backup` of each volume, by Compose key. It is parsed once the services that mount the volume are known."""

    def claim_name(self, kind: str, name: str, element: ComposeValue) -> None:
        """Reserve an object name for a single Compose key. Without this check, two objects with the same name would
        overwrite each other on every deploy.
        """
        other = self._taken.setdefault((kind, name.casefold()), element.path)
        if other != element.path:
            element.refuse(f"the cluster-wide name {name} is also used by {other}; names are case-insensitive")

    def parse_networks(self, elements: Mapping[str, ComposeValue]) -> dict[str, NetworkSpec | ExternalObject]:
        networks: dict[str, NetworkSpec | ExternalObject] = {}
        for key, element in elements.items():
            fields = element.fields("networks.NAME")
            external = self._parse_external("network", key, fields)
            if external is not None:
                networks[key] = external
                continue
            driver = fields["driver"].text() or "overlay"
            if driver == "bridge":
                fields["driver"].warn("ignored: networks span all nodes")
            elif driver != "overlay":
                fields["driver"].refuse(f"network driver {driver} is not supported: remove this key")
            ipam = fields["ipam"].fields("networks.NAME.ipam")["config"].items()
            subnets = [_parse_subnet(item.fields("networks.NAME.ipam.config[]")["subnet"]) for item in ipam]
            has_ipv6 = fields["enable_ipv6"].read_bool()
            subnet_text, subnet_ipv6 = _split_subnets_by_ip_family(subnets, fields["ipam"])
            if subnet_ipv6 and not has_ipv6 and "enable_ipv6" in fields:
                subnet_ipv6 = ""  # The file switches IPv6 off, usually with a variable.
            elif subnet_ipv6 and not has_ipv6:
                fields["ipam"].refuse(f"subnet {subnet_ipv6} needs `enable_ipv6: true`")
            name, labels = fields["name"].text() or qualify_name(self.stack, key), self._parse_labels(fields)
            networks[key] = NetworkSpec(
                name,
                subnet_text,
                labels,
                fields["internal"].read_bool(),
                *_parse_network_options(fields["driver_opts"]),
                fields["attachable"].read_bool(),
                has_ipv6,
                subnet_ipv6,
            )
            self.claim_name("network", name, element)
            self._record_problems(element, find_name_problem(name, "network"))
        return networks

    def parse_volume(self, key: str, element: ComposeValue) -> Mount:
        """Parse a volume declaration into a mount without a target."""
        fields = element.fields("volumes.NAME")
        self.backup_elements[key] = fields[BACKUP_KEY]
        writers = parse_writers(fields["x-writers"])
        external = self._parse_external("volume", key, fields)
        if external is not None:
            return Mount("", external.name, MountType.VOLUME, options=(EXTERNAL_VOLUME_OPTION,), writers=writers)
        driver, options = fields["driver"].text(), fields["driver_opts"].read_mapping()
        device = options.get("device", "")
        if "bind" in options.get("o", "").split(",") and device and not device.startswith("/"):
            options["device"] = make_absolute(device, self.directory, self.environment)
            fields["driver_opts"].warn(f"{device} resolves to {options['device']} on each node that runs a task")
        mount = Mount(
            "",
            self._resolve_name(key, fields),
            MountType.VOLUME,
            driver=driver,
            driver_options=options,
            labels=self._parse_labels(fields),
            options=(ANYWHERE_VOLUME_OPTION,) if fields["x-home"].read_keyword("any", default="") else (),
            writers=writers,
        )
        if CLUSTER_SPEC_KEY in fields:
            self.volumes.append(parse_cluster_spec(fields[CLUSTER_SPEC_KEY], mount))
            return Mount("", mount.source, MountType.CLUSTER, writers=writers)
        self.copies.extend(parse_replication(fields[REPLICATION_KEY], mount))
        return mount

    def parse_file(self, kind: FileKind, key: str, element: ComposeValue) -> StackFile | ExternalObject:
        already_wrong = len(element.findings.problems)
        fields = element.fields(f"{kind.value}s.NAME")
        external = self._parse_external(kind.value, key, fields)
        if external is not None:
            return external
        source_keys = ["file", "environment", "content" if kind is FileKind.CONFIG else "driver"]
        given = [source_key for source_key in source_keys if source_key in fields]
        name = self._resolve_name(key, fields)
        self.claim_name(kind.value, name, element)
        if len(given) != 1:
            element.refuse(
                f"exactly one of {', '.join(source_keys)} is required; or set external: true if it already exists"
            )
            return StackFile(kind, name, b"")
        source, data, driver = fields[given[0]], b"", ""
        if given == ["driver"]:
            driver = source.text()
        elif given == ["file"]:
            data = read_file_content(source, make_absolute(source.text(), self.directory, self.environment), self.read)
        elif given == ["environment"]:
            if source.text() not in self.environment:
                source.refuse(f"variable {source.text()} is not set")
            data = self.environment.get(source.text(), "").encode(errors="surrogateescape")
        else:
            data = source.text().encode()
        # Do not validate placeholder data that an earlier error left behind.
        if len(element.findings.problems) == already_wrong:
            self._record_problems(element, *find_file_problems(kind, name, data, driver))
        template = fields["template_driver"].read_keyword(TEMPLATE_DRIVER, default="")
        return StackFile(kind, name, data, self._parse_labels(fields), template, driver)

    def _parse_external(self, kind: str, key: str, fields: ComposeSection) -> ExternalObject | None:
        """Return the external object that these fields refer to, or None if the stack creates the object.

        `external: {name: NAME}` is the legacy syntax.
        """
        external = fields["external"]
        if isinstance(external.value, dict):
            name = external.entries().get("name", evolve(external, value=None)).text()
            name = name or fields["name"].text() or key
        elif external.read_bool():
            name = fields["name"].text() or key
        else:
            return None
        for other in fields.list_other_values("external", "name", BACKUP_KEY, "x-writers"):
            other.warn("ignored: the object is external, so the stack does not manage it")
        return ExternalObject(kind, name, f"{external.line}: {fields.place.path}")

    def _resolve_name(self, key: str, fields: ComposeSection) -> str:
        return fields["name"].text() or f"{self.stack}_{key}"

    def _parse_labels(self, fields: ComposeSection) -> Labels:
        return {**fields["labels"].read_mapping(), STACK_LABEL: self.stack}

    def _record_problems(self, element: ComposeValue, *problems: str | None) -> None:
        for problem in filter(None, problems):
            element.refuse(problem)


def _parse_subnet(element: ComposeValue) -> str:
    """Return a network's subnet, or an empty string if the cluster is to choose one."""
    text = element.text()
    if networks_ipv6.is_ipv6(text):
        problem = networks_ipv6.find_subnet_problem(text)
    else:
        with suppress(ValueError):  # An invalid subnet is reported below.
            interface = IPv4Interface(text)
            if "/" in text and interface.network.prefixlen > SUBNET_PREFIX_LENGTH_MAX:
                element.warn(
                    f"ignored: a subnet smaller than /{SUBNET_PREFIX_LENGTH_MAX} cannot be divided among nodes, so the "
                    "cluster chooses another one"
                )
                return ""
            if interface.ip != interface.network.network_address:
                element.warn(f"{text} has host bits set: using {interface.network}")
                text = str(interface.network)
        problem = find_subnet_problem(text)
    if text and problem:
        element.refuse(problem)
    return text


def _split_subnets_by_ip_family(subnets: Sequence[str], ipam: ComposeValue) -> tuple[str, str]:
    """Return the IPv4 subnet and the IPv6 subnet. Two subnets of the same family are an error."""
    try:
        return networks_ipv6.split_by_family(filter(None, subnets))
    except ValueError as error:
        ipam.refuse(str(error))
        return "", ""


def _parse_network_options(options: ComposeValue) -> tuple[int, bool]:
    """Return the MTU and whether the network must be encrypted. Unknown options are errors."""
    mtu, is_encrypted = 0, False
    for name, option in options.read_pairs().items():
        if name == MTU_OPTION:
            mtu = option.number()
        elif name == "encrypted":
            is_encrypted = option.text("true").lower() != "false"
        elif name == "com.docker.network.bridge.name":
            option.warn("ignored: the cluster names its bridges swarm-1, swarm-2 and so on")
        elif _DEFAULT_BRIDGE_OPTIONS.get(name) != option.text().lower():
            option.refuse(f"there is no such option; networks support {MTU_OPTION} and encrypted")
    return mtu, is_encrypted
