#!/bin/sh
# Runs the README's first example, which is in README_EXAMPLE, with the `swarm` command in the PATH. Then it checks a second
# cluster more closely. With an argument, that shell command upgrades swarm while the service runs; the tasks must survive it.
set -eu
expect() { grep -E -- "$1" output >/dev/null || { echo "expected '$1' in:" >&2; cat output >&2; exit 1; }; }
cd "$HOME"

swarm --version 2>output
[ ! -s output ] || { echo "swarm --version wrote to stderr:" >&2; cat output >&2; exit 1; }

# The example's service needs python3. A machine that has none uses the one next to the installed command.
PATH="$PATH:$(dirname "$(readlink -f "$(command -v swarm)")")" sh -ec "$README_EXAMPLE" >output
expect '^web: 1/1 running'

swarm up --detach
swarm svc create --name web --replicas 3 -- sh -c 'while :; do date; sleep 1; done'
if [ $# = 1 ]; then
    tasks=$(swarm svc ps web --running --quiet)
    [ "$(echo "$tasks" | wc -l)" = 3 ]
    sh -c "$1"
    swarm node ls >output 2>&1
    expect 'is installed: restart the daemon'
    swarm stop
    swarm up --detach
    [ "$(swarm svc ps web --running --quiet)" = "$tasks" ] || { echo "the upgrade replaced tasks" >&2; exit 1; }
fi
swarm svc ps web >output
for slot in 1 2 3; do expect "web\.$slot .*Running"; done
swarm svc why web >output
expect '^web: 3/3 running'
swarm node ls >output
expect " $EXPECTED_VERSION\$"
swarm leave --force
! swarm status >/dev/null 2>&1 || { echo "the daemon still runs after swarm leave" >&2; exit 1; }
