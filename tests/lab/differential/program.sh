#!/bin/sh
# program SETUP QUESTION...
#
# The program of every service. It connects to the test (observer.py), runs the shell command SETUP, and then answers each
# line from the test with the output of SETUP and of every QUESTION. A one-shot service ends SETUP with `exit`.
# A question can use $STEP, which names the step of the test.
[ -n "$IS_CONNECTED" ] || IS_CONNECTED=yes exec nc "$OBSERVER" 9000 -e "$0" "$@"
trap 'exit 0' TERM

# The kernel's start time of this process orders two starts even if their connections arrive the other way around.
echo "$NAME $(cut -d ' ' -f 22 /proc/$$/stat)"
eval "$1" </dev/null >/tmp/setup 2>/dev/null
shift

while read -r STEP; do
    [ "$STEP" != exit ] || exit 1
    answers=$(cat /tmp/setup)
    for question; do
        answers="$answers|$(eval "$question" </dev/null 2>/dev/null || echo fails)"
    done
    set -f
    # shellcheck disable=SC2086  # the answers become one line
    echo $answers
    set +f
done
