# shellcheck shell=bash
# The steps of `.ci/run` and `.ci/full`, which set `is_full`, `seed` and `chaos_minutes`. See `.ci/runner.sh` for the rules.
# A step installs what it needs, so that it can run alone.
source .ci/tools.sh

# The gate runs one of this many shares of the simulator's seeds and planted bugs.
SIMULATOR_SHARES=5

set_up() {
    # The distribution's Python is the one that users have. It is also optimized, which one built from source usually is not.
    export PYTHON=/usr/bin/python3
    # A machine that cannot make partitions, full disks and loop devices fails, so that it does not silently test less.
    # `SWARM_CHAOS_WHOLE= .ci/run` skips those tests instead. Steps on a bare machine must not see the variable.
    whole=${SWARM_CHAOS_WHOLE-1}
    unset SWARM_CHAOS_WHOLE PYTHONDONTWRITEBYTECODE
    lab=${SWARM_LAB:-$state/lab}
    SWARM_CI_LOGS=$PWD/.ci/logs/$(date +%Y%m%d-%H%M%S)
    export SWARM_CI_LOGS
    run prepare_machine
}

tear_down() { stop_engine; }

install_project() { run make --silent .venv/.installed; }
select_for_gate() { .venv/bin/python -m tests.ci.selection "$@"; }

# The README's commands, including `make test`, on a machine without root or any optional tool.
step_readme() {
    run "$PYTHON" -m venv "$state/pipx"
    run "$state/pipx/bin/pip" install --quiet pipx
    PATH="$PATH:$state/pipx/bin" SWARM_ROOT_TESTS_TO="$state/root-tests.quick" run .ci/bare "$PYTHON" tests/readme.py
}

# The slow tests on such a machine.
step_slow() {
    local arguments=""
    install_project
    if ! $is_full; then
        select_for_gate files | tee "$state/files"
        arguments="-m slow @$state/files"
    fi
    SWARM_ROOT_TESTS_TO="$state/root-tests.slow" run .ci/bare make slow PYTEST_ARGS="$arguments"
}

step_tools() { use_tools; }

# The tests that `readme` and `slow` skipped, or that do more as root. Without those steps, the tests that declare a need.
step_root() {
    local arguments=""
    # A test fails, and is not skipped, without one of these.
    local required=engine,browser,curl,haproxy,restic,restic-0.18,ssh,sshd${whole:+,netns,pebble,tmpfs,ext4,xfs,btrfs}
    use_tools
    ! command -v weed >/dev/null || required=$required${whole:+,seaweedfs}
    if $is_full; then echo tests/; else select_for_gate files; fi >"$state/files"
    if [ -s "$state/root-tests.quick" ] && [ -s "$state/root-tests.slow" ]; then
        awk '!seen[$0]++' "$state"/root-tests.{slow,quick} | grep -F -f "$state/files" >"$state/root-tests"
        arguments="@$state/root-tests"
    else
        arguments="-m needs @$state/files"
    fi
    # Fewer testers than usual: these tests load the engine and the kernel, too.
    SWARM_TOOL_TRACE_TO="$state/tool-trace" run make unit TESTERS=4 PYTEST_ARGS="-rs --require=$required $arguments"
}

# Repeats tests of `root` without the tools that they ran but did not declare.
step_missing_tools() {
    use_tools
    if [ ! -e "$state/tool-trace" ] && ! $is_dry_run; then step_root; fi
    run .venv/bin/python -m tests.missing_tools "$state/tool-trace" --seed "${SWARM_CI_TURN:-$seed}"
}

# Published ports with the nft of Debian 11.
step_old_nft() {
    use_tools
    SWARM_LAB=$lab run .venv/bin/python -m tests.lab.distributions nft bullseye
}

# The proxy's tests with the HAProxy of Debian 13 and the two newer ones that Debian has. `root` uses the machine's own.
step_haproxy() {
    local directory status=0
    use_tools
    run .ci/haproxy "$state/haproxy" trixie sid experimental
    for directory in "$state"/haproxy/*; do
        PATH="$directory:$PATH" run make unit TESTERS=2 PYTEST_ARGS="--require=haproxy,curl,browser tests/ports/ingress" || status=1
    done
    return "$status"
}

# The benchmarks' smoke tests and the directed simulations. In the full run, `slow` and `coverage` include them.
step_benchmarks() { run .ci/bare make unit TESTERS=3 PYTEST_ARGS=tests/benchmarks; }
step_scenarios() { run .ci/bare make unit TESTERS=2 PYTEST_ARGS=tests/sim; }

# At most one of the steps that the gate runs only when their files change.
step_extra() {
    local name
    install_project
    name=$(select_for_gate extra)
    echo "selected: ${name:-nothing}"
    if [ -n "$name" ]; then "step_${name//-/_}"; fi
}

simulate() { # COUNT OPTION...: runs COUNT stories from `seed` on, or the gate's share of them
    local count=$1 first=$seed
    if ! $is_full; then
        count=$((count / SIMULATOR_SHARES))
        first=$((seed + SWARM_CI_TURN % SIMULATOR_SHARES * count))
    fi
    run .venv/bin/python -m tests.sim "$first" --seeds "$count" --jobs 2 "${@:2}"
}

# The simulator runs on virtual time, so `stories` and `plants` can use the CPU time that other steps leave idle.
step_stories() {
    local status=0
    install_project
    simulate 15 --minutes 1.5 --features none || status=1
    simulate 10 --minutes 1.5 || status=1  # with features, a story of this size costs several times as much
    simulate 100 --nodes 1,2 --minutes 0.25 --brief || status=1
    simulate 50 --story volumes --nodes 1,3 --minutes 1 || status=1
    simulate 10 --story volumes --nodes 1,3 --minutes 1 --features reboots || status=1
    simulate 300 --story careless || status=1
    simulate 50 --story releases || status=1
    simulate 50 --story backups || status=1
    return "$status"
}

step_plants() {
    local names=all
    install_project
    if ! $is_full; then names=$(select_for_gate plants "$SIMULATOR_SHARES"); fi
    run make plants PLANTS="$names"
}

run_in_lab() { # COMMAND...: the lock makes a step wait for `lab`, which runs in the background
    if [ -z "$whole" ]; then echo "skipped: SWARM_CHAOS_WHOLE is empty"; return; fi
    use_tools
    SWARM_LAB=$lab run flock --close "$state/lab.lock" "$@"
}

keep_journey_logs() {
    local logs
    for logs in "$lab"/journey/*/logs; do
        [ -d "$logs" ] || continue
        mkdir -p "$SWARM_CI_LOGS"
        cp -rL "$logs" "$SWARM_CI_LOGS/$(basename "${logs%/logs}")"
        echo "$logs is kept in $SWARM_CI_LOGS"
    done
}

# Builds the machines and images for `journey` in advance.
step_lab() { run_in_lab .venv/bin/python -m tests.lab.journey --build-only; }

# The tutorial on lab machines.
step_journey() {
    trap '[ $? = 0 ] || keep_journey_logs' EXIT
    run_in_lab make journey
}

# The other guides.
step_guides() {
    trap '[ $? = 0 ] || keep_journey_logs' EXIT
    run_in_lab make guides
}

step_site() { run make site; }

# Setting up, upgrading and rebooting servers through real sshd.
step_ssh_lab() { run_in_lab make ssh; }

# The careless operator, on more simulated seeds than `stories` runs, and with real databases.
step_careless() {
    local status=0
    install_project
    run .venv/bin/python -m tests.sim "$seed" --seeds 2000 --jobs 2 --story careless || status=1
    run .venv/bin/python -m tests.sim "$((seed + 50))" --seeds 70 --jobs 2 --story backups || status=1
    return "$status"
}
step_careless_lab() { run_in_lab .venv/bin/python -m tests.careless "$seed" --seeds 20 --jobs 4; }
step_backups_lab() { run_in_lab .venv/bin/python -m tests.careless "$seed" --seeds 2 --jobs 2 --story backups; }

# Good, empty and truncated backups of a real PostgreSQL server, with both restic versions and an S3 server.
step_verify_lab() { run_in_lab .venv/bin/python -m tests.lab.verification; }

# Good and bad releases of two real sites under requests. `make releases` runs fifty.
step_releases_lab() { run_in_lab .venv/bin/python -m tests.lab.releases "$seed" --count 6; }

# What programs observe under Docker Compose and on two nodes, and the import of a running project. Debian 12 has only Compose 1.
step_differential() {
    local status=0
    if [ -z "$whole" ]; then echo "skipped: SWARM_CHAOS_WHOLE is empty"; return; fi
    use_tools
    run micromamba create -q -y -p "$state/compose" -c conda-forge --no-deps docker-compose=5.5.1
    export PATH="$state/compose/bin:$PATH"
    run .venv/bin/python -m tests.lab.differential --logs "$SWARM_CI_LOGS/differential" || status=1
    run make unit TESTERS=2 PYTEST_ARGS="--require=own-engine,docker-compose tests/lab/differential" || status=1
    return "$status"
}

# Three real applications move from Docker Compose to a cluster.
step_applications() { run_in_lab make applications; }

step_install_check() { run_in_lab make package install-check; }

step_chaos() {
    use_tools
    run env SWARM_CHAOS_SEED="$seed" make chaos MINUTES="$chaos_minutes"
}

step_coverage() {
    use_tools
    run make coverage
}
