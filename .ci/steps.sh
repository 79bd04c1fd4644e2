# shellcheck shell=bash
# The steps that `.ci/run`, `.ci/full` and `.ci/soak` share. Those set `options`, which every run of pytest gets.
# See `.ci/runner.sh` for the rules, and `tests/ci/tiers.py` for the groups. A step installs what it needs, so that it can run alone.
source .ci/runner.sh
source .ci/tools.sh

set_up() {
    PYTHON=$(find_python)
    export PYTHON
    read -ra user_options <<<"${PYTEST_ARGS:-}"
    unset PYTHONDONTWRITEBYTECODE PYTEST_ARGS MAKEFLAGS
    SWARM_CI_LOGS=$PWD/.ci/logs/$(date +%Y%m%d-%H%M%S)
    export SWARM_CI_LOGS
    run prepare_machine
}

tear_down() { stop_engine; }

install_project() { run make --silent .venv/.installed; }
draw_seed() { echo "${SWARM_CI_SEED:-$(shuf -i 1000-999999999 -n 1)}"; }

# A machine that cannot meet a test's need fails, so that it does not silently test less.
run_tests() {
    use_tools
    run "${launcher[@]}" .venv/bin/pytest --require all "${options[@]}" "$@" "${user_options[@]}"
}

# The README's commands on a machine without root or any optional tool.
step_readme() {
    [ -O . ] || run chown -R 0:0 .  # root without its powers can write only what belongs to it
    run "$PYTHON" -m venv "$state/pipx"
    run "$state/pipx/bin/pip" install --quiet pipx
    PATH="$PATH:$state/pipx/bin" run .ci/bare "$PYTHON" tests/readme.py "$@"
}

# The same without the tests, which the other steps of a full run include.
step_demo() { step_readme 'make test'; }

# Without the releases' commits, the tests of upgrades would be skipped.
step_history() { [ "$(git rev-parse --is-shallow-repository)" = false ] || { echo 'needs a full clone: git fetch --unshallow'; false; }; }
step_tools() { use_tools; }
# ruff, mypy, the import contracts, and the manual's links.
step_check() { run make -j 2 check site; }
step_unit() { run_tests --group unit -n auto; }
step_host() { run_tests --group host -n 4; }
step_lab() { run_tests --group lab -v; }
step_alone() { run_tests --group alone -v; }
# In the background, a test can wait for a processor for a long time.
step_simulated() { run_tests --group simulated --timeout 3600; }
step_stories() { run_tests --group stories --timeout 3600; }
