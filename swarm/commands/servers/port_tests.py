"""Tests the cluster's ports between servers, and those of routes from this machine, before anything is installed.

Each server listens on the ports, and answers with a random name that proves who it is. The others then try each of its
addresses. The scripts are in Perl, the only language with sockets that every Debian and Ubuntu system has.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

import trio
from attrs import evolve

from swarm.commands.servers.session import Server, Step, for_each
from swarm.plan.servers.addresses import PortTests, Probe, Reply, list_client_probes
from swarm.plan.servers.setup import SetupInput, list_ports_to_open, list_probes
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.firewall_report import FIREWALL_SCRIPT
from swarm.ports.ssh_hosts import find_ssh_host

ROUNDS = 2
"""The second round tries the addresses that the first has revealed, and repeats the probes that failed."""

_STOP_LISTENER = r"""
pid=$(cat /run/swarm-port-test.pid 2>/dev/null)
while [ -n "$pid" ] && grep -qsx swarm-port-test "/proc/$pid/comm" && [ -e "/proc/$pid/fd/0" ]; do kill "$pid"; sleep 0.1; done
rm -f /run/swarm-port-test.pid
"""
_LISTENER = r"""
use IO::Select; use IO::Socket::IP; use POSIX "setsid";
my ($pid_file, $name, @ports) = @ARGV;
my @addresses = split " ", <STDIN>;
my $sockets = IO::Select->new;
my $host = IO::Socket::IP->new(LocalHost => "::", Proto => "udp") ? "::" : "0.0.0.0";
for (@ports) {
    my ($protocol, $number) = split "/";
    my @options = ($protocol eq "tcp" ? (Listen => 512, ReuseAddr => 1) : (), $host eq "::" ? (V6Only => 0) : ());
    my $socket = IO::Socket::IP->new(LocalHost => $host, LocalPort => $number, Proto => $protocol, @options);
    if (!$socket) { print "$_\n"; next }
    # A UDP reply must come from the address that was asked, so each address gets its own socket.
    $socket->sockopt(SO_REUSEADDR, 1);
    my @bound = map IO::Socket::IP->new(LocalHost => $_, LocalPort => $number, Proto => "udp", ReuseAddr => 1) || (),
        $protocol eq "udp" ? @addresses : ();
    for ($socket, @bound) { $_->blocking(0); $sockets->add($_) }
}
$0 = "swarm-port-test";
if (my $pid = fork // die "fork: $!") { open my $file, ">", $pid_file or die "$pid_file: $!"; print $file $pid; exit }
setsid; open STDOUT, ">/dev/null"; open STDERR, ">/dev/null"; $SIG{PIPE} = "IGNORE";
alarm 120;  # The client may have been killed.
while (my @ready = $sockets->can_read) {
    for my $socket (@ready) {
        my $peer = $socket->socktype == SOCK_STREAM ? $socket->accept : $socket->recv(my $data, 1) && $socket;
        $peer->send("$name " . ($peer->peerhost =~ s/^::ffff://r)) if $peer;
    }
}
"""
_PROBER = r"""
use IO::Socket::IP;
$SIG{PIPE} = "IGNORE";
my @probes = map [split], <STDIN>;
while (my @batch = splice @probes, 0, 500) {
    my %open;
    for (@batch) {
        my ($id, $host, $protocol, $number) = @$_;
        my $socket = IO::Socket::IP->new(PeerHost => $host, PeerPort => $number, Proto => $protocol, Blocking => 0);
        $open{$id} = $socket if $socket;
    }
    for (my $tick = 0; %open && $tick < $ARGV[0] * 20; $tick++) {
        for my $id (keys %open) {
            my $socket = $open{$id};
            if ($socket->socktype != SOCK_STREAM) { $tick % 10 or defined syswrite $socket, "?" or delete $open{$id} }
            elsif (getpeername $socket) { shutdown $socket, 1 }  # A manager then closes the connection.
            my $size = sysread $socket, my $reply, 100;
            next if !defined $size && $!{EAGAIN};
            print "$id ", $socket->sockhost, " ", $reply =~ tr/0-9a-z.: //cdr, "\n" if defined $size;
            delete $open{$id};
        }
        select undef, undef, undef, 0.05;
    }
}
"""
PROBE_TIMEOUT_S = 4
"""Long enough for TCP to repeat a lost packet twice."""

LISTEN = Step("checking for free ports", f"{_STOP_LISTENER}perl -e '{_LISTENER}' /run/swarm-port-test.pid \"$@\"")
PROBE = Step("testing connections to the other servers", f"perl -e '{_PROBER}' \"$1\"")
READ_FIREWALL = Step("reading the firewall's rules", FIREWALL_SCRIPT)
STOP = Step("closing the test ports", _STOP_LISTENER)
_MARK = Step("checking that no server is named twice", 'echo "$2" >>"/run/swarm-survey.$1"')
_READ_MARKS = Step(_MARK.title, 'cat "/run/swarm-survey.$1" 2>/dev/null; rm -f /run/swarm-survey.*')


async def find_duplicates(servers: Sequence[Server]) -> dict[str, str]:
    """Find the machines that are named twice. Return each later name, mapped to the machine's first name.

    No ID can tell, because clones share their machine ID and containers share their boot ID. Instead, each name is appended
    to a file in its server's /run.
    """
    if len(servers) < 2:
        return {}
    run_id = SystemEntropy().new()
    await for_each(servers, lambda server: server.run(_MARK, run_id, server.name))
    duplicates: dict[str, str] = {}
    for marks in await for_each(servers, lambda server: server.run(_READ_MARKS, run_id)):
        names = [server.name for server in servers if server.name in marks.split()]
        if len(names) > 1:
            duplicates |= dict.fromkeys(names[1:], names[0])
    return duplicates


async def run_port_tests(servers: Sequence[Server], given: SetupInput) -> PortTests:
    """Test the ports of the new servers from all servers, and those of the cluster's managers from the new servers."""
    if not given.new_servers:
        return PortTests()
    facts = {facts.server: facts for facts in given.servers}
    testers = [server for server in servers if server.name in given.testers]
    proofs = {server.name: SystemEntropy().new() for server in testers}
    ssh_hosts: dict[str, str] = {}
    busy_ports: dict[str, tuple[str, ...]] = {}
    reports: dict[str, str] = {}

    async def listen(server: Server) -> None:
        ssh_hosts[server.name] = await find_ssh_host(server.destination)
        own = facts[server.name]
        reports[server.name] = await server.run(READ_FIREWALL)
        addresses = " ".join(address.host for address in own.addresses)
        busy = await server.run(LISTEN, proofs[server.name], *list_ports_to_open(own), stdin=addresses.encode())
        busy_ports[server.name] = tuple(busy.split())

    await for_each(testers, listen)
    tests = PortTests(busy_ports, ssh_hosts, firewall_reports=reports)
    own_probes = [probe for it in given.new_servers if it.has_perl for probe in list_client_probes(it, tests)]
    failures = await _run_client_probes(own_probes, proofs)
    for _ in range(ROUNDS):
        tests = evolve(
            tests, replies={**tests.replies, **await _run_probes(testers, list_probes(given, tests), proofs)}
        )
    await for_each(testers, lambda server: server.run(STOP))
    return evolve(tests, client_failures=failures)


async def _run_client_probes(probes: Sequence[Probe], proofs: Mapping[str, str]) -> tuple[Probe, ...]:
    """Send the probes from this machine, and return those that their server has not answered."""
    answered = set()

    async def run(probe: Probe) -> None:
        greeting = await read_greeting(probe.host, int(probe.port.removeprefix("tcp/")))
        if greeting.startswith(proofs[probe.target].encode()):
            answered.add(probe)

    async with trio.open_nursery() as nursery:
        for probe in probes:
            nursery.start_soon(run, probe)
    return tuple([probe for probe in probes if probe not in answered])


async def read_greeting(host: str, port: int) -> bytes:
    """Connect to a TCP port, and return the first bytes that it sends, or nothing if there are none in time."""
    with trio.move_on_after(PROBE_TIMEOUT_S), suppress(OSError, trio.BrokenResourceError):
        async with await trio.open_tcp_stream(host, port) as stream:
            return bytes(await stream.receive_some())
    return b""


async def _run_probes(
    servers: Sequence[Server], probes: Sequence[Probe], proofs: Mapping[str, str]
) -> dict[Probe, Reply]:
    replies = {}

    async def run(server: Server) -> None:
        own = [probe for probe in probes if probe.source == server.name]
        lines = "".join(f"{number} {probe.host} {probe.port.replace('/', ' ')}\n" for number, probe in enumerate(own))
        text = await server.run(PROBE, str(PROBE_TIMEOUT_S), stdin=lines.encode()) if own else ""
        for number, local_host, *answer in map(str.split, text.splitlines()):
            probe = own[int(number)]
            proof = answer[0] if answer else ""
            if probe.target and proof == proofs[probe.target]:
                replies[probe] = Reply(local_host, *answer[1:2])
            elif not probe.target and proof not in proofs.values():
                # A running manager answers with a TLS alert. Its identity is verified later, by the join token.
                replies[probe] = Reply(local_host)

    await for_each(servers, run)
    return replies
