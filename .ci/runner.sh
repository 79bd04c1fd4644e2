# shellcheck shell=bash
# Runs steps and reports their times. The step `a-b` is the function `step_a_b`. The calling script defines:
#
#   steps        the steps to run if the command line names none. `NAME&` runs in the background, at the lowest priority.
#                `NAME!` first waits for the steps in the background.
#   keep_going   whether to continue after a failed step
#   set_up, tear_down   functions that run before the first step and at the exit
#
# Each step runs in a subshell and ends at its first failing command. Steps share files in $state, which is removed at the exit.
# Bash ignores `set -e` in everything that `if`, `&&` or `||` tests, so never call a step or one of its helpers that way.

is_dry_run=false
launcher=()  # a step puts it before a program that computes for a long time
declare -A background_pids=()

run() { # COMMAND...: prints the command, and runs it unless this is a dry run
    echo "+ $*"
    if ! $is_dry_run; then "$@"; fi
}

read_machine_cpu_s() { awk -v hz="$(getconf CLK_TCK)" '$1 == "cpu" {print int(($2 + $3 + $4 + $7 + $8) / hz)}' /proc/stat; }

run_step() { # NAME: records the result in $state/results
    local status result=ok TIMEFORMAT='%0R %0U %0S' machine_s wall_s user_s system_s
    printf '\n=== %(%T)T %s\n' -1 "$1"
    machine_s=$(read_machine_cpu_s)
    set +e
    { time { (set -e; "step_${1//-/_}") 2>&1; status=$?; }; } 2>"$state/$1.time"
    set -e
    [ "$status" = 0 ] || result=FAILED
    read -r wall_s user_s system_s < <(tail -1 "$state/$1.time")
    # Daemons detach from the step's processes, so only the machine's figure includes them.
    printf '%-14s %-6s %5d s wall %5d s CPU %5d s CPU on the whole machine\n' \
        "$1" "$result" "$wall_s" $((user_s + system_s)) $(($(read_machine_cpu_s) - machine_s)) | tee -a "$state/results"
}

start_step() { # NAME
    # Linux may divide the processors between sessions before it considers priorities, and each daemon has a session.
    local launcher=(setpriv --pdeathsig TERM setsid sh -c 'echo 19 2>/dev/null >/proc/self/autogroup; exec "$@"' -)
    set -m  # gives the job its own process group, which `clean_up` can end
    (set +m; renice -n 19 -p "$BASHPID" >/dev/null; run_step "$1") >"$state/$1.log" 2>&1 </dev/null &
    background_pids[$1]=$!
    set +m
}

list_failed_steps() { awk '$2 == "FAILED" {print $1}' "$state/results"; }
should_stop() { ! $keep_going && [ -n "$(list_failed_steps)" ]; }

finish_background_steps() {
    local name
    for name in "${!background_pids[@]}"; do
        if should_stop && ! grep -q "^$name " "$state/results"; then continue; fi
        wait "${background_pids[$name]}" || echo "$name FAILED without a result" >>"$state/results"
        unset "background_pids[$name]"
        cat "$state/$name.log"
    done
}

clean_up() {
    local pid
    set +e
    for pid in "${background_pids[@]}"; do kill -- "-$pid" 2>/dev/null; done
    tear_down
    rm -rf --one-file-system "$state" 2>/dev/null
}

run_steps() { # [--dry-run] [NAME...]
    local name failed
    if [ "${1:-}" = --dry-run ]; then is_dry_run=true; shift; fi
    [ $# = 0 ] || steps=("$@")
    for name in "${steps[@]%[&!]}"; do
        if ! declare -F "step_${name//-/_}" >/dev/null; then
            echo "unknown step $name; choose from: $(compgen -A function step_ | cut -c 6- | tr _ - | xargs)" >&2
            exit 2
        fi
    done
    state=$(mktemp -d)
    trap clean_up EXIT
    trap 'exit 130' INT  # pytest handles Ctrl-C, so Bash would go on to the next step
    : >"$state/results"
    set_up
    for name in "${steps[@]}"; do
        if [[ $name = *'!' ]]; then finish_background_steps; fi
        if should_stop; then break; fi
        if [[ $name = *'&' ]]; then start_step "${name%&}"; else run_step "${name%!}"; fi
    done
    finish_background_steps
    printf '\n=== %(%T)T finished after %d min %d s\n' -1 $((SECONDS / 60)) $((SECONDS % 60))
    cat "$state/results"
    failed=$(list_failed_steps | xargs)
    [ -z "$failed" ] || { echo "failed steps: $failed"; exit 1; }
}
