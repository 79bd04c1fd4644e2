"""Tests that syntax variants are parsed as Docker Compose parses them, and that error messages stay short."""

from __future__ import annotations

import json

import pytest

from swarm.commands.compose.source.coercion import coerce_like_compose
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.syntax import VALUES_PER_FILE_MAX, parse_documents
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import Stack, read_stack
from swarm.commands.services.spec import build_updated_spec
from swarm.model.specs import NO_ENTRYPOINT, ContainerSpec, Mount, Platform, Port, ServiceSpec
from swarm.model.states import FailureAction, MountType, NetworkMode, PortProtocol

FILES = {
    "/srv/one.env": b"PORT=5432\nHOST=file\nLEVEL=1\nUNSET",
    "/srv/two.env": b"URL=postgres://$HOST:$PORT/$SHELL_ONLY\nLEVEL=2\nNEXT=$LEVEL",
}


def stack_of(text: str) -> Stack:
    def read(path: str) -> bytes:
        if path not in FILES:
            raise FileNotFoundError(2, "No such file", path)
        return FILES[path]

    return read_stack("shop", [ComposeFile("c", text, "/srv")], {"SHELL_ONLY": "x"}, read)


def service(text: str, rest: str = "") -> ServiceSpec:
    return stack_of(f"services: {{web: {{image: nginx, {text}}}}}\n{rest}").services[0]


def container(text: str, rest: str = "") -> ContainerSpec:
    runtime = service(text, rest).task.runtime
    assert isinstance(runtime, ContainerSpec)
    return runtime


def test_empty_string_is_treated_as_unset() -> None:
    """An unset variable yields an empty string, and a volume with an empty name would be deleted with its task."""
    empty = "platform: '', restart: '', network_mode: '', deploy: {mode: '', restart_policy: {condition: ''}}, volumes: ['v:/v']"
    plain = "deploy: {restart_policy: {}}, volumes: ['v:/v']"
    found = stack_of(f"services: {{web: {{image: nginx, {empty}}}}}\nvolumes: {{v: {{name: ''}}}}")
    wanted = stack_of(f"services: {{web: {{image: nginx, {plain}}}}}\nvolumes: {{v: }}")
    assert found == wanted
    runtime = found.services[0].task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.mounts[0].source == "shop_v"


def test_empty_entrypoint_clears_it_and_empty_command_uses_image_default() -> None:
    for text in ("[]", "''"):
        found = container(f"entrypoint: {text}, command: {text}")
        assert (found.command, found.args) == (NO_ENTRYPOINT, ())


def test_built_service_gets_the_default_compose_image_name() -> None:
    stack = stack_of("services: {web: {build: .}}")
    runtime = stack.services[0].task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.image == "shop-web"
    assert (stack.built, stack.warnings) == (("shop_web",), ())


def test_platform_architecture_is_optional() -> None:
    assert service("platform: linux").task.placement.platforms == (Platform("", "linux"),)
    assert service("platform: linux/arm/v7").task.placement.platforms == (Platform("arm", "linux"),)


def test_spread_preferences_other_than_labels_are_dropped() -> None:
    text = "deploy: {placement: {preferences: [{spread: node.labels.zone}, {spread: node.id}, {spread: zone}]}}"
    assert service(text).task.placement.preferences == ("node.labels.zone",)


@pytest.mark.parametrize(
    ("text", "port"),
    [
        ("53:53/UDP", Port(53, 53, PortProtocol.UDP)),
        ("8000-9001:80", Port(80, 8000)),
        ("{target: 80, published: 8083-9000}", Port(80, 8083)),
    ],
)
def test_port_syntax_variants_are_parsed(text: str, port: Port) -> None:
    (found,) = service(f"ports: [{text if text[0] == '{' else repr(text)}]").ports
    assert (found.target, found.published, found.protocol) == (port.target, port.published, port.protocol)


def test_duration_boolean_and_file_mode_variants_are_parsed() -> None:
    found = container("stop_grace_period: .5s, tty: y, stdin_open: n")
    assert (found.stop_grace_s, found.tty, found.open_stdin) == (0.5, True, False)
    assert container("stop_grace_period: 1w").stop_grace_s == 7 * 86400
    uses = service("configs: [{source: c, mode: '440'}]", "configs: {c: {content: x}}").task.files
    assert [use.mode for use in uses] == [0o440]


@pytest.mark.parametrize(("text", "mode"), [("288", 0o440), ("365", 0o555), ("256", 0o400)])
def test_a_mode_may_be_decimal_as_docker_stack_config_prints_it(text: str, mode: int) -> None:
    (use,) = service(f"configs: [{{source: c, mode: {text}}}]", "configs: {c: {content: x}}").task.files
    assert use.mode == mode
    assert container("volumes: [{type: tmpfs, target: /t, tmpfs: {mode: 1023}}]").mounts[0].tmpfs_mode == 0o1777


@pytest.mark.parametrize(("text", "mode"), [("440", "0670"), ("400", "0620"), ("644", "01204"), ("500", "0764")])
def test_mode_without_leading_zero_is_decimal_and_warns(text: str, mode: str) -> None:
    for kind in ("configs", "secrets"):
        use = f"{kind}: [{{source: c, mode: {text}}}]"
        stack = stack_of(f"services: {{web: {{image: x, {use}}}}}\n{kind}: {{c: {{external: true}}}}")
        assert [it.mode for it in stack.services[0].task.files] == [int(mode, 8)]
        (warning,) = stack.warnings
        assert (
            f"{text} has no leading zero, so it is read as decimal (mode {mode})" in warning
            and f"write 0{text}" in warning
        )


@pytest.mark.parametrize(
    "text", ["64", "256", "288", "292", "365", "384", "416", "420", "432", "436", "448", "493", "511"]
)
def test_common_decimal_mode_does_not_warn(text: str) -> None:
    stack = stack_of(
        f"services: {{web: {{image: x, configs: [{{source: c, mode: {text}}}]}}}}\nconfigs: {{c: {{external: true}}}}"
    )
    assert [it.mode for it in stack.services[0].task.files] == [int(text)] and not stack.warnings


@pytest.mark.parametrize("text", ["0xFFFF", "99999", "02777", "'288'", "rw"])
def test_invalid_file_mode_is_rejected(text: str) -> None:
    with pytest.raises(ComposeError, match="is not a mode: write it in octal"):
        service(f"configs: [{{source: c, mode: {text}}}]", "configs: {c: {content: x}}")


def test_disabled_network_options_are_accepted() -> None:
    rest = "networks: {n: {driver_opts: {}, enable_ipv6: false, enable_ipv4: true}}"
    assert service("networks: [n]", rest).task.networks[0].name == "shop_n"


def test_rollback_failure_action_in_rollback_config_warns_that_it_pauses() -> None:
    """Docker accepts `rollback` as the failure action of a rollback, and also pauses."""
    stack = stack_of("services: {web: {image: x, deploy: {rollback_config: {failure_action: rollback}}}}")
    rollback = stack.services[0].rollback
    assert rollback is not None and rollback.failure_action is FailureAction.ROLLBACK
    assert "failure_action: a failed rollback is not rolled back: it pauses" in stack.warnings[0]


def test_external_network_can_be_the_engine_bridge_or_host_network() -> None:
    stack = stack_of(
        "services: {a: {image: x, networks: [b]}, c: {image: x, networks: [h]}}\n"
        "networks: {b: {external: true, name: bridge}, h: {external: {name: host}}}"
    )
    runtimes = [spec.task.runtime for spec in stack.services]
    assert [isinstance(it, ContainerSpec) and it.network for it in runtimes] == [NetworkMode.DEFAULT, NetworkMode.HOST]
    assert not stack.needs and not any(spec.task.networks for spec in stack.services)
    with pytest.raises(ComposeError, match="network bridge cannot be combined with other networks"):
        service("networks: [b, default]", "networks: {b: {external: true, name: bridge}}")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('sh -c "echo \\$$A; b"', ("sh", "-c", "echo $A; b")),
        ('a \'b\\c\' "d\\e\\"" f\\ g', ("a", "b\\c", 'de"', "f g")),
        ("printf \"a\\tb\\n\" ''", ("printf", "a\tb\n", "")),
        ("  a\n\t#b  ", ("a", "#b")),
    ],
)
def test_command_string_is_split_like_docker(text: str, words: tuple[str, ...]) -> None:
    for key, field in (("command", "args"), ("entrypoint", "command")):
        assert getattr(container(f"{key}: {json.dumps(text)}"), field) == words
    flags = {"args": text.replace("$$", "$")}
    changed = build_updated_spec(service(""), flags, ()).task.runtime
    assert isinstance(changed, ContainerSpec) and changed.args == words


def test_no_op_values_are_accepted() -> None:
    text = "isolation: default, pids_limit: -1, privileged: false, volumes: ['/a:/b:nocopy']"
    assert container(text).mounts == (Mount("/b", "/a", MountType.BIND),)
    assert service(text).task.resources.pids_limit == 0
    assert (
        service("cpus: 0.5, deploy: {resources: {limits: {cpus: '0.50'}}}").task.resources.limits.nano_cpus == 5 * 10**8
    )


def test_tmpfs_options_are_passed_through() -> None:
    (run, temporary) = container("tmpfs: ['/run:uid=70,gid=70', '/t:size=10%,mode=1777,noexec,rw']").mounts
    assert run.options == ("uid=70", "gid=70")
    assert (temporary.options, temporary.tmpfs_mode) == (("size=10%", "noexec"), 0o1777)
    with pytest.raises(ComposeError, match=r"services.web.tmpfs: mount /t: option 'size:10%' is not valid for a tmpfs"):
        container("tmpfs: '/t:size:10%'")


def test_dotted_service_name_is_kept_as_network_alias() -> None:
    stack = stack_of("services: {wazuh.manager: {image: x}, b.c: {image: x, profiles: [p]}}\nnetworks: {my.net: }")
    (spec,) = stack.services
    assert (spec.name, spec.task.networks[0].aliases) == ("shop_wazuh_manager", ("wazuh.manager",))
    assert stack.left_out == ("shop_b_c",)
    with pytest.raises(ComposeError, match=r"the cluster-wide name shop_a_b is also used by services.a.b"):
        stack_of("services: {a.b: {image: x}, a_b: {image: x}}")


def test_foreign_template_braces_are_passed_through() -> None:
    own = "{A: '{{ correspondent }}/{{title}}', B: '{{.Names}}', C: '{{.Task.Slot}}'}"
    assert container(f"environment: {own}").env == (
        "A={{ correspondent }}/{{title}}",
        "B={{.Names}}",
        "C={{.Task.Slot}}",
    )
    for typo in ("{{.Task.Slto}}", "{{.Tasks.Slot}}", "{{.service.Name}}"):
        with pytest.raises(ComposeError, match=r"services.web.environment.A: environment variable A: "):
            container(f"environment: {{B: b, A: '{typo}'}}")


def test_static_gateway_and_ip_address_produce_warnings() -> None:
    rest = "networks: {n: {ipam: {config: [{subnet: 172.100.0.0/16, gateway: 172.100.0.1}]}}}"
    stack = stack_of(f"services: {{web: {{image: x, networks: {{n: {{ipv4_address: 172.100.0.9}}}}}}}}\n{rest}")
    assert stack.networks[0].subnet == "172.100.0.0/16"
    assert [warning.split(": ")[1] for warning in stack.warnings] == [
        "networks.n.ipam.config[0].gateway",
        "services.web.networks.n.ipv4_address",
    ]


@pytest.mark.parametrize(
    ("text", "place", "words"),
    [
        ("extra_hosts: ['a:::1', 'v6=[::1]x']", "extra_hosts[1]", "has no IP address"),
        ("extra_hosts: {a: 1.2.3}", "extra_hosts.a", "has no IP address"),
        ("ulimits: {nproc: 5, nofile: {soft: 2, hard: 1}}", "ulimits.nofile.hard", "the soft limit exceeds the hard limit"),
        ("ulimits: {files: 5}", "ulimits.files", "unknown ulimit 'files'"),
        ("cap_add: [NET_ADMIN, NET_ADMN]", "cap_add[1]", "did you mean NET_ADMIN?"),
        ("cap_drop: [SYS_FOO]", "cap_drop[0]", "unknown capability 'SYS_FOO'"),
        ("sysctls: [net.core.somaxconn=5, vm.swappiness=1]", "sysctls[1]", "set it on the nodes"),
        ("network_mode: host, sysctls: {net.core.somaxconn: 5}", "sysctls.net.core.somaxconn", "would apply to the whole node"),
        ("mem_limit: 5m", "mem_limit", "it must be 0 or at least 6 MiB"),
        ("working_dir: srv", "working_dir", "is not an absolute path"),
        ("volumes: ['/a:/b', {type: bind, source: /c, target: /}]", "volumes[1].target", "cannot be the container's root"),
        ("volumes: ['/a:/b'], tmpfs: [/b/]", "tmpfs[0]", "'/b' is used twice"),
        ("healthcheck: {test: 'true', interval: 1us}", "healthcheck.interval", "it must be 1 ms or more"),
        ("logging: {driver: json-file, options: {max_size: 1m}}", "logging.options.max_size", "did you mean max-size?"),
        ("logging: {driver: local, options: {max-file: none}}", "logging.options.max-file", "a positive integer"),
        ("stop_signal: SIGFOO", "stop_signal", "is not a signal"),
        ("dns: [1.1.1.1, ns.example.com]", "dns[1]", "is not an IP address"),
        (f"hostname: {'a' * 65}", "hostname", "longer than 64 characters"),
        ("deploy: {placement: {constraints: [node.role==manager, node.x==x]}}", "deploy.placement.constraints[1]", "unknown key"),
    ],
)  # fmt: skip
def test_values_the_engine_rejects_are_reported_with_line_number(text: str, place: str, words: str) -> None:
    """Otherwise every task would be rejected on its node and replaced by another one."""
    with pytest.raises(ComposeError) as refused:
        service(text)
    (problem,) = refused.value.problems
    assert problem.startswith(f"c:1: services.web.{place}: ") and words in problem


def test_extra_host_without_address_is_skipped_like_docker_swarm() -> None:
    stack = stack_of("services: {web: {image: x, extra_hosts: ['db:10.0.0.5', CAP_SYS_TIME, 'v6=[::1]']}}")
    runtime = stack.services[0].task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.hosts == ("db:10.0.0.5", "v6:::1")
    (warning,) = stack.warnings
    assert "extra_hosts[1]: 'CAP_SYS_TIME' has no address and is ignored" in warning


@pytest.mark.parametrize("hosts", ["['db:']", "[':10.0.0.5']", "{db: }"])
def test_extra_host_with_empty_name_or_address_is_rejected(hosts: str) -> None:
    with pytest.raises(ComposeError, match="is not NAME:IP, as in db:"):
        service(f"extra_hosts: {hosts}")


def test_devices_are_parsed_in_short_and_long_syntax() -> None:
    short = container("devices: [/dev/fuse, '/dev/sda:/dev/xvda', '/dev/snd:r', '/dev/dri:/dev/dri:rw']").devices
    assert short == (
        "/dev/fuse:/dev/fuse:rwm",
        "/dev/sda:/dev/xvda:rwm",
        "/dev/snd:/dev/snd:r",
        "/dev/dri:/dev/dri:rw",
    )
    long = "{source: /dev/sda, target: /dev/xvda, permissions: r}"
    assert container(f"devices: [/dev/fuse, {long}]").devices[1] == "/dev/sda:/dev/xvda:r"
    for wrong in ("vendor.com=gpu", "/dev/a:/dev/b:x", "/dev/a:/dev/b:/dev/c", ""):
        with pytest.raises(ComposeError, match=r"is not a device: write PATH\[:PATH_IN_CONTAINER\]\[:rwm\]"):
            service(f"devices: ['{wrong}']")


def test_volume_device_path_is_relative_to_the_compose_file() -> None:
    rest = "volumes: {v: {driver: local, driver_opts: {type: none, o: bind, device: ./books}}}"
    assert container("volumes: ['v:/v']", rest).mounts[0].driver_options["device"] == "/srv/books"


def test_env_files_interpolate_service_environment_and_earlier_files() -> None:
    found = container("env_file: [one.env, two.env], environment: {HOST: db, GONE: }")
    assert set(found.env) == {
        "HOST=db", "PORT=5432", "URL=postgres://db:5432/x", "LEVEL=2", "NEXT=2", "GONE",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("text", "other"),
    [("022", "18"), ("1.10", "1.1"), ("True", "true"), ("1e3", "1000"), ("1_000", "1000"), ("100000000.0", "1e+08"),
     ("0.00001", "1e-05"), ("123456789.123", "1.23456789123e+08"), ("2024-01-01", "a date with its time"), ("09.5", "9.5"),
     *((text, text) for text in ("yes", "22:22", "1.2.3", "-0", "10", "1e", ".", "", "0x", "18446744073709551615", "1e400")),
     ("1" * 5000, "1" * 5000)],
)  # fmt: skip
def test_numbers_that_compose_parses_differently_produce_a_warning(text: str, other: str) -> None:
    """Found with docker compose 5.5.1."""
    assert coerce_like_compose(text) == other
    found = stack_of(
        f"services: {{web: {{image: nginx, labels: {{a: {text or repr('')}}}, environment: ['A={text}']}}}}"
    )
    told = [warning for warning in found.warnings if "quotes" in warning]
    assert len(told) == (text != other), "a list has texts only"


def test_warning_for_many_services_is_reported_once() -> None:
    text = "services:\n  a: {image: x, expose: [1], links: [b]}\n  b: {image: x, expose: [2]}\n  c: {image: x, expose: [3]}"
    first, second = stack_of(text).warnings
    assert first.startswith("c:2: services.a.expose: ignored: ") and first.endswith(" (also in line 3, 4)")
    assert second.startswith("c:2: services.a.links[0]: sets the start order only") and "also" not in second


def test_warning_does_not_show_the_value() -> None:
    """The value may be a password, and script logs retain warnings."""
    (warning,) = stack_of("services: {a: {image: x, environment: {PASSWORD: 0123456}}}").warnings
    assert "PASSWORD" in warning and "123456" not in warning and "42798" not in warning


# --- size limits ---------------------------------------------------------------------------------------------------
def test_oversized_file_is_rejected_before_the_rest_is_parsed() -> None:
    with pytest.raises(ComposeError, match=r"^c:\d+: the file is too large: at most 100000 values are allowed"):
        parse_documents("a:\n" + "- x\n" * VALUES_PER_FILE_MAX + "]", "c")


@pytest.mark.parametrize(
    "text",
    [
        "services: {%s: {image: x}}",
        "services: {a: {image: '%s '}}",
        "services: {a: {image: x, %s: 1}}",
        "services: {a: {image: x, cpus: %s}}",
        "services: {a: {image: x, ports: ['%s']}}",
        "services: {a: {image: x, networks: [%s]}}",
        "services: {a: {image: x, volumes: ['%s:/a']}}",
        "services: {a: {image: x, environment: {A: '{{.Task.%s}}'}}}",
        "services: {a: {image: x, extends: %s}}",
        "services: {a: {image: x, deploy: {placement: {constraints: ['%s']}}}}",
        "a: &b 1\nc: *%s",
        "a: !%s x",
        "%s: 1\n%s: 2",
        "include: %s",
    ],
)
def test_error_message_stays_short_for_huge_input(text: str) -> None:
    with pytest.raises(ComposeError) as error:
        stack_of(text.replace("%s", "y" * 100_000))
    assert all(len(problem) <= 600 for problem in error.value.problems)
