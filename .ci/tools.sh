# shellcheck shell=bash
# Installs the programs that the steps of `.ci/steps.sh` need, and starts a Docker Engine unless one is running.

missing=""
need() { command -v "$1" >/dev/null || missing="$missing $2"; }
install() {
    [ -n "$missing" ] || return 0
    apt-get update -qq
    # shellcheck disable=SC2086
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing >/dev/null
    missing=""
}

prepare_machine() {
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null || ! command -v micromamba >/dev/null; then
        echo "this run installs Debian packages and boots machines, so it needs root, apt and micromamba" >&2
        echo "to run the tests that this machine can run as it is: make unit" >&2
        exit 1
    fi
    need make make
    install
    [ -x "$PYTHON" ] || micromamba create -q -y -p "${PYTHON%/bin/*}" -c conda-forge "python=$(cat .python-version)"
}

# Prints the path of the Python in `.python-version`: the machine's own, or else the one that `prepare_machine` installs.
find_python() {
    local name
    name=python$(cat .python-version)
    "$name" -c 'import ensurepip, sys; print(sys.executable)' 2>/dev/null ||
        echo "${SWARM_LAB:-/var/cache/swarm-lab}/tools/$name/bin/$name"
}

# Gives the current step the project, all tools and an engine. Only the first call installs them.
use_tools() {
    tools=${SWARM_LAB:-/var/cache/swarm-lab}/tools
    export PATH="$tools/trixie:$tools/prometheus/usr/bin:$tools/compose/bin:$PATH:$tools/openssh-server/usr/sbin:$tools/seaweedfs/bin"
    [ ! -e "$state/has-tools" ] || return 0
    install_project
    run install_tools
    run start_engine
    touch "$state/has-tools"
}

install_tools() {
    need dockerd docker.io
    need busybox busybox-static
    need nft nftables
    need ip iproute2
    need iptables iptables
    need sysctl procps
    need wg wireguard-tools
    need wireguard-go wireguard-go
    need chromium chromium
    need certutil libnss3-tools
    need haproxy haproxy
    need curl curl
    need patchelf patchelf
    need debootstrap debootstrap
    need strip binutils
    need mkfs.ext4 e2fsprogs
    need mkfs.xfs xfsprogs
    need mkfs.btrfs btrfs-progs
    need restic restic
    need musl-gcc musl-tools
    need git git
    need systemd-analyze systemd
    need ssh openssh-client
    dpkg -s libwrap0 &>/dev/null || missing="$missing libwrap0"  # for sshd
    install
    mkdir -p "$tools"
    command -v sshd >/dev/null || unpack openssh-server
    command -v prometheus >/dev/null || unpack prometheus
    # Debian has no S3 server, and Debian 12 has only Compose 1, and a Pebble without ARI.
    [ -e "$tools/seaweedfs/bin/weed" ] || micromamba create -q -y -p "$tools/seaweedfs" -c conda-forge seaweedfs=4.18
    [ -e "$tools/compose/bin/docker-compose" ] || micromamba create -q -y -p "$tools/compose" -c conda-forge --no-deps docker-compose=5.5.1
    [ -e "$tools/trixie/restic-0.18" ] || { apt-get update -qq; .ci/trixie "$tools/trixie" pebble restic; }
}

unpack() { # PACKAGE: provides its programs. Installing it would also start a server.
    apt-get update -qq
    (cd "$state" && apt-get download -qq -o APT::Sandbox::User=root "$1")
    dpkg -x "$state/$1"_*.deb "$tools/$1"
}

start_engine() {
    local engine=${SWARM_LAB_ENGINE:-} firewall=${SWARM_LAB_FIREWALL:-}  # see `tests/lab/chosen_engine.py`
    if docker info >/dev/null 2>&1; then
        if [ -n "$engine$firewall" ]; then
            echo "the tests would use the engine that is running: stop it, or unset SWARM_LAB_ENGINE and SWARM_LAB_FIREWALL" >&2
            exit 1
        fi
        echo "docker: using the engine that is running"
    else
        [ "$firewall" != nftables ] || sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
        PATH=${engine:+$engine:}$PATH dockerd ${firewall:+"--firewall-backend=$firewall"} \
            --data-root "$state/docker" --exec-root "$state/exec" --pidfile "$state/docker.pid" \
            >"$state/dockerd.log" 2>&1 &
        local dockerd_pid=$!
        echo "$dockerd_pid" >"$state/engine.pid"
        for _ in $(seq 120); do
            docker info >/dev/null 2>&1 && break
            kill -0 "$dockerd_pid" 2>/dev/null || { cat "$state/dockerd.log" >&2; exit 1; }
            sleep 0.5
        done
        docker info >/dev/null || { tail -50 "$state/dockerd.log" >&2; exit 1; }
        echo "docker: engine $(docker version --format '{{.Server.Version}}') started"
    fi
}

stop_engine() {
    local pid
    pid=$(cat "$state/engine.pid" 2>/dev/null) && kill "$pid" 2>/dev/null || return 0
    timeout 60 tail --pid "$pid" -f /dev/null  # a step's subshell started it, so `wait` does not know it
}
