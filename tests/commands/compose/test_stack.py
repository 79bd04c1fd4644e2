"""Tests for parsing Compose files into stacks: whole files against golden output, then the syntax of individual keys."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import attrs
import pytest
import yaml
from attrs import evolve

from swarm.commands.common.output import to_json
from swarm.commands.compose.source.files import ComposeFile, load_compose_files
from swarm.commands.compose.source.merge import merge_values
from swarm.commands.compose.source.printer import escape_variables, to_yaml
from swarm.commands.compose.source.syntax import parse_documents
from swarm.commands.compose.source.text import ComposeError, SourceText, Value
from swarm.commands.compose.stack import Stack, StackFile, read_stack
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, FileReference, Mount, NetworkAttachment, Port, ServiceSpec
from swarm.model.states import FileKind, MountType, NetworkMode, PortProtocol

TESTDATA = Path(__file__).parents[2] / "testdata" / "compose"
ENVIRONMENT = {"API_KEY": "k-1", "PGTZ": "UTC", "HOME": "/home/me", "DB_PASSWORD": "from the shell"}
FILES = {
    "/srv/.env": b"DB_PASSWORD=from .env\nTAG=1.5\n",
    "/srv/shop.env": b"# for all\nA=1\nB='$C'\nPGTZ\n",
    "/srv/password": b"hunter2",
    "/srv/calls.json": b'{ "defaultAction": "SCMP_ACT_ALLOW" }\n',
}


def read(path: str) -> bytes:
    if path not in FILES:
        raise FileNotFoundError(2, "No such file or directory", path)
    return FILES[path]


def parse_text(text: str, file: str) -> Value:
    return parse_documents(text, file)[0]


def stack_of(*texts: str, environment: Mapping[str, str] = ENVIRONMENT, name: str = "s") -> Stack:
    sources = [ComposeFile(f"{number}.yaml" if number else "c.yaml", text, "/srv") for number, text in enumerate(texts)]
    return read_stack(name, sources, environment, read)


def service(text: str, rest: str = "") -> ServiceSpec:
    """Return the spec of a single service whose keys are given on one line."""
    return stack_of(f"services: {{web: {{image: nginx, {text}}}}}\n{rest}").services[0]


def container(text: str, rest: str = "") -> ContainerSpec:
    runtime = service(text, rest).task.runtime
    assert isinstance(runtime, ContainerSpec)
    return runtime


def problems(text: str, rest: str = "") -> str:
    with pytest.raises(ComposeError) as error:
        service(text, rest)
    return "\n".join(error.value.problems)


# --- whole files ---------------------------------------------------------------------------------------------------
def dump_non_defaults(value: Any) -> Any:
    """Return the parts of `value` that differ from the defaults, as plain data."""
    if isinstance(value, SourceText):
        raise AssertionError(f"{value!r} would get into a spec with its line")
    if attrs.has(type(value)):
        found = {}
        for field in attrs.fields(type(value)):
            default = field.default.factory() if isinstance(field.default, attrs.Factory) else field.default  # type: ignore[arg-type]
            if getattr(value, field.name) != default:
                found[field.name] = dump_non_defaults(getattr(value, field.name))
        return found or type(value).__name__
    if isinstance(value, dict):
        return {dump_non_defaults(key): dump_non_defaults(item) for key, item in value.items()}
    return [dump_non_defaults(item) for item in value] if isinstance(value, tuple) else to_json(value)


@pytest.mark.parametrize("names", [["web"], ["blog"], ["blog", "blog.production"], ["wrong"]], ids="+".join)
def test_whole_files_match_golden_output(names: list[str], golden: Any) -> None:
    sources = [ComposeFile(f"{name}.yaml", (TESTDATA / f"{name}.yaml").read_text(), "/srv") for name in names]
    try:
        stack = read_stack("shop", sources, ENVIRONMENT, read)
    except ComposeError as error:
        text = "\n".join(error.problems) + "\n"
    else:
        text = yaml.safe_dump(dump_non_defaults(stack), sort_keys=False, width=120)
    golden(f"compose/{'+'.join(names)}.txt", text)


def test_printed_file_parses_to_the_same_stack(golden: Any) -> None:
    source = ComposeFile("web.yaml", (TESTDATA / "web.yaml").read_text(), "/srv")
    printed = to_yaml(escape_variables(load_compose_files("s", [source], ENVIRONMENT, read)[0]))
    assert "DEBUG: 'no'\n" in printed and "RATIO: '1.10'\n" in printed and "*" not in printed
    again = read_stack("s", [ComposeFile("web.yaml", printed, "/srv")], ENVIRONMENT, read)
    first = read_stack("s", [source], ENVIRONMENT, read)
    assert (again.services, again.files, again.networks) == (first.services, first.files, first.networks)


def test_empty_variable_is_printed_as_empty_string_not_null() -> None:
    source = ComposeFile("c.yaml", "a: $EMPTY\nb: $NULL\nc: $$X\nd:\n", "/srv")
    tree, _, _ = load_compose_files("s", [source], {"EMPTY": "", "NULL": "null"}, read)
    assert to_yaml(escape_variables(tree)) == "a: ''\nb: 'null'\nc: $$X\nd: null\n"


# --- several files -------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("base", "over", "result"),
    [
        ("env_file: a.env", "env_file: b.env", {"env_file": ["a.env", "b.env"]}),
        ("tmpfs: /a", "tmpfs: [/b]", {"tmpfs": ["/a", "/b"]}),
        ("command: [a, b]", "command: c", {"command": "c"}),
        ("extra_hosts: ['a:1', 'a:2']", "image: x", {"extra_hosts": ["a:1", "a:2"], "image": "x"}),
        ("image: x", "extra_hosts: ['a:1', 'a:2']", {"extra_hosts": ["a:1", "a:2"], "image": "x"}),
        ("logging: {driver: a, options: {x: 1}}", "logging: {options: {y: 2}}",
         {"logging": {"driver": "a", "options": {"x": "1", "y": "2"}}}),
        ("logging: {driver: a, options: {x: 1}}", "logging: {driver: b}", {"logging": {"driver": "b"}}),
        ("ports: ['80:80', '53:53/udp']", "ports: [{published: 80, target: 80, mode: host}]",
         {"ports": [{"published": "80", "target": "80", "mode": "host"}, "53:53/udp"]}),
        ("secrets: [pw, key]", "secrets: [{source: pw, mode: 0400}]",
         {"secrets": [{"source": "pw", "mode": "0400"}, "key"]}),
        ("devices: ['/dev/a:/dev/c', /dev/b]", "devices: [{source: /dev/d, target: /dev/c}]",
         {"devices": [{"source": "/dev/d", "target": "/dev/c"}, "/dev/b"]}),
        ("volumes: ['a:/d:ro']", "volumes: [{source: b, target: /d}]",
         {"volumes": [{"source": "b", "target": "/d"}]}),
    ],
)  # fmt: skip
def test_later_file_overrides_and_adds_values(base: str, over: str, result: object) -> None:
    assert merge_values(parse_text(f"{{{base}}}", ""), parse_text(f"{{{over}}}", "")) == result


# --- single keys ---------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("'8080:80'", [Port(80, 8080)]),
        ("80", [Port(80)]),
        ("22:22", [Port(22, 22)]),
        ("'0.0.0.0:80:81'", [Port(81, 80)]),
        ("'[::]::81'", [Port(81)]),
        ("{target: 80, host_ip: 0.0.0.0}", [Port(80)]),
        ("53:53/udp", [Port(53, 53, PortProtocol.UDP)]),
        ("8000-8001:80-81", [Port(80, 8000), Port(81, 8001)]),
        ("{target: 80, published: 8080, protocol: sctp, name: web}", [Port(80, 8080, PortProtocol.SCTP, name="web")]),
    ],
)
def test_port_forms_are_parsed(text: str, ports: list[Port]) -> None:
    assert service(f"ports: [{text}]").ports == tuple([evolve(port, is_mode_open=True) for port in ports])


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("'80:'", "'' is not a port"),
        ("10000-20000/udp", "of up to 1000"),
    ],
)
def test_invalid_ports_are_rejected(text: str, words: str) -> None:
    (told,) = problems(f"ports: [{text}]").splitlines()
    assert words in told


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("'127.0.0.1:80:80'", "127.0.0.1"),
        ("'[::1]:80:80'", "::1"),
        ("'0.0.0.0:80:80'", ""),
        ("{target: 80, published: 80, host_ip: 127.0.0.1}", "127.0.0.1"),
    ],
)
def test_port_can_bind_to_a_single_address(text: str, address: str) -> None:
    assert service(f"ports: [{text}]").ports == (Port(80, 80, address=address, is_mode_open=not address),)


def test_port_bind_address_must_be_an_ip_address() -> None:
    assert "'localhost' does not appear to be an IPv4 or IPv6 address" in problems("ports: ['localhost:80:80']")


def test_host_mode_port_is_published_only_where_a_task_runs() -> None:
    texts = "'80:80', {target: 81, published: 81, mode: ingress}, {target: 82, published: 82, mode: host}"
    stack = stack_of(f"services: {{web: {{image: nginx, ports: [{texts}]}}}}")
    assert [port.is_mode_open for port in stack.services[0].ports] == [True, True, False] and not stack.warnings
    (told,) = stack_of("services: {web: {image: nginx, ports: ['127.0.0.1:80:80']}}").warnings
    assert "cannot bind to a specific address" in told


@pytest.mark.parametrize(
    ("text", "mount"),
    [
        ("/cache", Mount("/cache")),
        ("data:/d", Mount("/d", "s_data", labels={"com.docker.stack.namespace": "s"})),
        ("cache:/d", Mount("/d", "s_cache", labels={"com.docker.stack.namespace": "s"}, options=("anywhere",))),
        ("theirs:/d:ro,nocopy", Mount("/d", "theirs", read_only=True, options=("external", "nocopy"))),
        ("./a/../b:/d", Mount("/d", "/srv/b", MountType.BIND)),
        ("~/b:/d:ro,rshared", Mount("/d", "/home/me/b", MountType.BIND, read_only=True, options=("rshared",))),
        ("{type: tmpfs, target: /t, tmpfs: {size: 1m, mode: 01777}}",
         Mount("/t", type=MountType.TMPFS, tmpfs_size_bytes=1 << 20, tmpfs_mode=0o1777)),
        ("{type: bind, source: /s, target: /d, bind: {propagation: slave}}",
         Mount("/d", "/s", MountType.BIND, options=("slave",))),
        ("{type: bind, source: /s, target: /d, bind: {create_host_path: true, recursive: disabled}}",
         Mount("/d", "/s", MountType.BIND, options=("nonrecursive", "created"))),
    ],
)  # fmt: skip
def test_volume_forms_are_parsed(text: str, mount: Mount) -> None:
    volumes = "volumes: {data: , theirs: {external: true}, cache: {x-home: any}}"
    assert container(f"volumes: [{text if text[0] == '{' else repr(text)}]", volumes).mounts == (mount,)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("data:/d", "volume data is not declared"),
        ("./a:/d:x", "option 'x' is not supported"),
        ("{type: tmpfs, source: x, target: /d}", "a tmpfs mount cannot have a source"),
        ("{type: tmpfs, target: /d, volume: {nocopy: true}}", "cannot be used with type: tmpfs"),
        ("{type: tmpfs, target: /d, tmpfs: {mode: 1777}}", "as in 01777"),
    ],
)
def test_invalid_volumes_are_rejected(text: str, words: str) -> None:
    assert words in problems(f"volumes: [{text if text[0] == '{' else repr(text)}]")


@pytest.mark.parametrize(
    ("subnet", "words"),
    [("10.8.0/16", "invalid subnet"), ("127.8.0.0/16", "containers cannot use"), ("172.28.5.0", "is too small")],
)
def test_invalid_subnet_is_reported_as_a_compose_error(subnet: str, words: str) -> None:
    rest = f"networks: {{a: {{ipam: {{config: [{{subnet: {subnet}}}]}}}}}}"
    assert words in problems("networks: [a]", rest)
    assert "networks.a.ipam.config[0].subnet: " in problems("networks: [a]", rest)


@pytest.mark.parametrize(
    ("network", "words"),
    [
        ("{enable_ipv6: true, ipam: {config: [{subnet: 'fe80::/64'}]}}", "within fc00::/7"),
        ("{ipam: {config: [{subnet: 'fd00::/64'}]}}", "subnet fd00::/64 needs `enable_ipv6: true`"),
        ("{ipam: {config: [{subnet: 10.8.0.0/16}, {subnet: 10.9.0.0/16}]}}", "only one IPv4 subnet, but got 10.8"),
    ],
)
def test_incompatible_subnets_are_rejected(network: str, words: str) -> None:
    assert words in problems("networks: [a]", f"networks: {{a: {network}}}")


def test_service_key_is_an_alias_on_each_network() -> None:
    rest = "networks: {a: , b: {name: shared, external: true}, host: {external: true}, old: {external: {name: o}}}"
    assert service("").task.networks == (NetworkAttachment("s_default", ("web",)),)
    assert service("networks: []").task.networks == service("").task.networks
    assert service("networks: [a, b]", rest).task.networks == (
        NetworkAttachment("s_a", ("web",)),
        NetworkAttachment("shared", ("web",)),
    )
    assert service("networks: {old: {aliases: [x, web]}}", rest).task.networks == (
        NetworkAttachment("o", ("web", "x")),
    )
    assert service("networks: [host]", rest).task.networks == ()
    assert container("networks: [host]", rest).network is NetworkMode.HOST
    assert "cannot be combined with other networks" in problems("networks: [host, a]", rest)
    assert "cannot be used together with networks" in problems("network_mode: host, networks: [a]", rest)


def test_secrets_and_configs_are_found_by_their_keys() -> None:
    rest = "secrets: {pw: {file: password}}\nconfigs: {c: {content: 'a $$b $API_KEY'}, d: {external: true}}"
    text = "secrets: [pw, {source: pw, target: /etc/pw, uid: '5', mode: 0o400}], configs: [c, d]"
    assert service(text, rest).task.files == (
        FileReference(FileKind.SECRET, "s_pw", target="pw"),
        FileReference(FileKind.SECRET, "s_pw", target="/etc/pw", uid=5, mode=0o400),
        FileReference(FileKind.CONFIG, "s_c", target="c"),
        FileReference(FileKind.CONFIG, "d", target="d"),
    )
    stack = stack_of(f"services: {{web: {{image: nginx, {text}}}}}\n{rest}")
    assert [file.data for file in stack.files] == [b"hunter2", b"a $b k-1"]
    assert [(need.kind, need.name) for need in stack.needs] == [("config", "d")]
    assert "hunter2" not in repr(stack)


def test_secret_can_use_a_driver() -> None:
    found = stack_of(
        "services: {web: {image: nginx, secrets: [pw]}}\nsecrets: {pw: {driver: vault, labels: {path: db}}}"
    )
    assert found.files == (StackFile(FileKind.SECRET, "s_pw", b"", {"path": "db", STACK_LABEL: "s"}, driver="vault"),)


@pytest.mark.parametrize(
    ("text", "env"),
    [
        ("environment: {A: 1.10, B: no, C: null, API_KEY: , D: ''}", ["A=1.10", "B=no", "C", "API_KEY=k-1", "D="]),
        ("environment: [A=b=c, API_KEY]", ["A=b=c", "API_KEY=k-1"]),
        ("env_file: shop.env, environment: {A: 2}", ["A=2", "B=$C", "PGTZ=UTC"]),
        ("env_file: [{path: none, required: false}]", []),
        ("env_file: [{path: shop.env, format: raw}]", ["A=1", "B='$C'", "PGTZ=UTC"]),
    ],
)
def test_environment_forms_are_parsed(text: str, env: list[str]) -> None:
    assert list(container(text).env) == env


def test_selinux_mount_options_are_dropped_with_a_chcon_hint() -> None:
    text = "volumes: ['/a:/a:z', '/b:/b:ro,Z', {type: bind, source: /c, target: /c, bind: {selinux: z}}]"
    stack = stack_of(f"services: {{web: {{image: nginx, {text}}}}}")
    assert container(text).mounts == (
        Mount("/a", "/a", MountType.BIND),
        Mount("/b", "/b", MountType.BIND, read_only=True),
        Mount("/c", "/c", MountType.BIND),
    )
    assert len(stack.warnings) == 3 and all("chcon" in warning for warning in stack.warnings)


@pytest.mark.parametrize(
    ("text", "option"),
    [
        ("no-new-privileges:true", "no-new-privileges=true"),
        ("no-new-privileges", "no-new-privileges=true"),
        ("apparmor:web", "apparmor=web"),
        ("label=type:web_t", "label=type:web_t"),
        ("seccomp:unconfined", "seccomp=unconfined"),
        ("seccomp=./calls.json", 'seccomp={"defaultAction":"SCMP_ACT_ALLOW"}'),
    ],
)
def test_security_options_are_normalized(text: str, option: str) -> None:
    assert container(f"security_opt: ['{text}']").security_opt == (option,)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("no-new-privileges:maybe", "is not a security option: write no-new-privileges"),
        ("systempaths=unconfined", "is not a security option"),
        ("apparmor", "is not a security option"),
        ("seccomp=none.json", "/srv/none.json cannot be read: No such file"),
        ("seccomp=shop.env", "is not a seccomp profile in JSON"),
    ],
)
def test_invalid_security_options_are_rejected(text: str, words: str) -> None:
    (told,) = problems(f"security_opt: ['{text}']").splitlines()
    assert words in told


def test_unsupported_key_is_accepted_with_its_default_value() -> None:
    assert service("isolation: default") == service("")
    assert "Linux supports only" in problems("isolation: hyperv")


def test_network_options_are_parsed() -> None:
    def network(options: str) -> NetworkSpec:
        text = f"{{services: {{web: {{image: nginx, networks: [a]}}}}, networks: {{a: {{{options}}}}}}}"
        (found,) = stack_of(text).networks
        return evolve(found, labels={})

    assert network("internal: true, driver_opts: {com.docker.network.driver.mtu: 1400}") == NetworkSpec(
        "s_a", is_internal=True, mtu=1400
    )
    assert network("internal: no, driver_opts: {encrypted: 'false'}") == NetworkSpec("s_a")
    assert network("driver_opts: {encrypted: ''}") == NetworkSpec("s_a", is_encrypted=True)
    assert "no such option" in problems("networks: [a]", "networks: {a: {driver_opts: {x: 1}}}")


def test_default_tmpfs_options_are_dropped() -> None:
    mount = Mount("/run", type=MountType.TMPFS, options=("noexec",), tmpfs_size_bytes=1 << 20)
    assert container("tmpfs: '/run:rw,noexec,nosuid,nodev,size=1m'").mounts == (mount,)


def test_single_ulimit_value_sets_soft_and_hard() -> None:
    assert container("ulimits: {nofile: 5, memlock: {soft: -1, hard: -1}}").ulimits == ("nofile=5", "memlock=-1:-1")
    assert "specify both soft and hard" in problems("ulimits: {nofile: {soft: 5}}")


def test_names_can_start_with_the_extension_prefix() -> None:
    stack = stack_of("services: {x-ray: {image: xray, x-mine: 1, labels: {x-owner: me}}}")
    (spec,) = stack.services
    assert spec.name == "s_x-ray"
    assert isinstance(spec.task.runtime, ContainerSpec) and spec.task.runtime.labels["x-owner"] == "me"


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("services: {a: {image: x}, A: {image: x}}", "services.A"),
        ("services: {a: {image: x}}\nnetworks: {a: {name: n}, b: {name: N}}", "networks.b"),
        (
            "services: {a: {image: x}}\nsecrets: {a: {name: n, file: password}, b: {name: n, file: shop.env}}",
            "secrets.b",
        ),
    ],
)
def test_colliding_cluster_names_are_rejected(text: str, place: str) -> None:
    with pytest.raises(ComposeError, match=f"{place}: the cluster-wide name"):
        stack_of(text)


def test_keys_next_to_external_are_ignored_with_a_warning() -> None:
    found = stack_of("services: {a: {image: x}}\nsecrets: {k: {external: true, name: n, file: password}}").warnings
    assert found == ("c.yaml:2: secrets.k.file: ignored: the object is external, so the stack does not manage it",)


def test_limit_set_by_two_keys_must_agree() -> None:
    deploy = "deploy: {resources: {limits: {cpus: 1}}}"
    assert service(f"cpus: 1, {deploy}").task.resources.limits.nano_cpus == 1_000_000_000
    assert "has a different value" in problems(f"cpus: 2, {deploy}")


def test_all_errors_are_reported_together_sorted_by_line() -> None:
    with pytest.raises(ComposeError) as error:
        stack_of("services:\n  b: {image: B}\n  a:\n    imge: x\n", "services: {c: {image: x, ports: [x]}}", name="s")
    assert [problem.split(": ")[0] for problem in error.value.problems] == [
        "1.yaml:1",
        "c.yaml:2",
        "c.yaml:3",
        "c.yaml:4",
    ]


@pytest.mark.parametrize(
    ("name", "text"), [("a b", "services: {a: {image: x}}"), ("s", ""), ("s", "services: {}"), ("s", "[1]")]
)
def test_invalid_stack_name_or_file_without_services_is_rejected(name: str, text: str) -> None:
    with pytest.raises(ComposeError):
        stack_of(text, name=name)


def test_each_error_is_reported_once_with_its_actual_cause() -> None:
    for text, words in [
        ("command: 'a \"'", "has a quote that is not closed"),
    ]:
        (told,) = problems(text).splitlines()
        assert words in told
    with pytest.raises(ComposeError, match="none of which is listed in COMPOSE_PROFILES"):
        stack_of("services: {a: {image: x, profiles: [debug]}}")


def test_shell_environment_overrides_dotenv() -> None:
    text = "services: {a: {image: 'x:$TAG', environment: {P: $DB_PASSWORD}}}"
    for environment, password in ((ENVIRONMENT, "from the shell"), ({}, "from .env")):
        runtime = stack_of(text, environment=environment).services[0].task.runtime
        assert isinstance(runtime, ContainerSpec)
        assert (runtime.image, runtime.env) == ("x:1.5", (f"P={password}",))


def test_compose_parser_imports_neither_trio_nor_docker() -> None:
    """Commands must start quickly, and decision code never blocks."""
    import subprocess

    code = "import sys, swarm.commands.compose.stack; print(sorted({'trio', 'docker'} & set(sys.modules)))"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "[]\n"


def test_memswap_limit_is_converted_to_a_swap_limit() -> None:
    assert service("mem_limit: 1g, memswap_limit: 1g").task.resources.swap_bytes == 0
    assert service("mem_limit: 1g, memswap_limit: 3g").task.resources.swap_bytes == 2 << 30
    assert service("mem_limit: 1g, memswap_limit: 0").task.resources.swap_bytes is None
    assert "the total of memory and swap" in problems("mem_limit: 2g, memswap_limit: 1g")


def warnings(text: str, rest: str = "") -> str:
    return "\n".join(stack_of(f"services: {{web: {{image: nginx, {text}}}}}\n{rest}").warnings)


@pytest.mark.parametrize("key", ["command", "entrypoint"])
def test_shell_operator_in_command_warns(key: str) -> None:
    """Docker Compose truncates the command at the operator, but `docker stack deploy` does not."""
    for command, sign in (("a && b", "&&"), ("a x>y", ">"), ("a;b", ";"), ('a "b" | c', "|"), ("a <b", "<")):
        assert f"{key}: the command is not run by a shell, so the program receives {sign}" in warnings(
            f"{key}: '{command}'"
        )
    for quiet in ("'sh -c \"a && b\"'", "\"a '|'\"", r"'find -exec a \;'", "[a, '&&', b]"):
        assert warnings(f"{key}: {quiet}") == ""
    assert container("command: a && b").args == ("a", "&&", "b")


def test_inessential_keys_that_docker_swarm_ignores_only_warn() -> None:
    assert "domainname: ignored" in warnings("domainname: example.org")
    assert "device_cgroup_rules: ignored" in warnings("device_cgroup_rules: ['c 189:* rwm']")
    named = "networks: {a: {driver_opts: {com.docker.network.bridge.name: br0}}}"
    assert "bridge.name: ignored" in warnings("networks: [a]", named)
    assert "no such option" in problems("networks: [a]", named.replace("name: br0", "enable_icc: 'false'"))
