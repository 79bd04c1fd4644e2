"""The scripts that examine and replace a server's program. Those of `staging_steps.py` prepare the new one.

A program is a directory tree, and replacing it is a rename while the daemon is stopped. The daemon is therefore away
only for its own restart, and never imports a file of another program. With HOME as /usr/lib/swarm or /opt/swarm:

    HOME            the installed program
    HOME.work       the upload, and the tree that is being built from it
    HOME.staged     a complete tree that has passed its checks
    HOME.replaced   the outgoing tree, until the new daemon has started
    HOME.previous   the tree that an undo returns to

Each tree keeps what belongs to it in its directory `.setup`:

    digest          the program's identity, and the tree's fingerprint, which an installation by hand changes
    printed-unit    the output of its `swarm unit`
    unit            the unit with which it runs, including the owner's changes
    package.deb     the same files as a Debian package, if the tree is in /usr/lib/swarm
    starting        present until its daemon has started; holds the tree's former suffix
    unfinished      present until dpkg has installed package.deb, the unit is enabled, and `swarm` is in the PATH

dpkg runs last, and only rewrites files with the same content. Letting it replace the program would tie the daemon's
absence, and the return from a failed start, to the speed of the disk and to dpkg's lock.

A line of output that begins with `warning: ` is shown to the user.
"""

from __future__ import annotations

from swarm.commands.servers.session import Step

IS_PYTHON_BROKEN = r"""
is_python_broken() {
    grep -qs '^version' $1/pyvenv.cfg && ls -d $1/lib/python3*/site-packages/swarm >/dev/null 2>&1 &&
        ! $1/bin/python3 -IB -c 'import ctypes, sqlite3, ssl, swarm' 2>/dev/null
}
"""
"""A shell function that tests whether the tree $1 is a virtual environment whose Python can no longer run it."""

PRELUDE = (
    IS_PYTHON_BROKEN
    + r"""
set -eu
state=/var/lib/swarm
own_unit=/etc/systemd/system/swarm.service
has() { command -v "$1" >/dev/null; }
package_status() { dpkg-query --show --showformat='${db:Status-Status}' "$1" 2>/dev/null || true; }
is_packaged() { case $(package_status "$1") in '' | not-installed | config-files) return 1 ;; esac; }
is_running() { [ -e $state/lock ] && ! flock --shared --nonblock $state/lock true; }
fingerprint() { cat "$1"/lib/python3*/site-packages/trio_swarm-*.dist-info/RECORD 2>/dev/null | sha256sum | cut -c-64; }
read_digest() { sed -n "s/ $(fingerprint "$1")\$//p" "$1/.setup/digest" 2>/dev/null | grep .; }
identify() { [ ! -e "$1/bin/swarm" ] || read_digest "$1" || echo "by-hand-$(fingerprint "$1")"; }
# Lists the entries of $1 that are no part of a program. Outside /usr/lib/swarm, that is all of them unless swarm is there.
list_foreign_files() {
    ours='|bin|include|lib|lib64|licenses|share|pyvenv.cfg|CACHEDIR.TAG|is-haproxy-configured'
    [ $1 = /usr/lib/swarm ] || ls -d $1/lib/python3*/site-packages/trio_swarm-*.dist-info >/dev/null 2>&1 || ours=
    ls -A $1 2>/dev/null | grep -vxE "\.(gitignore|lock|setup)$ours"
}
home=/opt/swarm unit=$own_unit
if ! grep -qs '^ExecStart=/opt/swarm/' $own_unit &&
    { is_packaged trio-swarm || [ -e /usr/lib/swarm.staged ] || [ -e /usr/lib/swarm/.setup/unfinished ]; }; then
    home=/usr/lib/swarm
    [ -e $own_unit ] || unit=/usr/lib/systemd/system/swarm.service
fi
"""
)

READ_INSTALLATION = Step(
    "examining the installed program",
    PRELUDE
    + r"""
changed_at() { stat -c %Z "$1"/lib/python3*/site-packages/trio_swarm-*.dist-info 2>/dev/null | grep -m1 . || echo 0; }
tree=$home
[ -e $home ] || tree=$home.replaced
digest=$(identify $tree)
# Without a node, there is no reason to repair the program rather than replace it.
[ -e $state/node.json ] || ! is_python_broken $tree || digest=broken
[ -z "$digest" ] || printf 'home=%s\ndigest=%s\n' $home "$digest"
echo "previous=$(identify $home.previous)"
# A staged tree is out of date once somebody has added a package to the installed one.
echo "staged=$(identify $home.staged)"
! find $home/ -name '*.dist-info' -cnewer $home.staged/.setup/digest 2>/dev/null | grep -q . || echo staged=outdated
for directory in /opt/swarm /opt/swarm.previous /usr/lib/swarm /usr/lib/swarm.previous; do
    echo "foreign $directory=$(list_foreign_files $directory | head -n 1)"
done
if [ -e $home.replaced ] || [ -e $home/.setup/unfinished ]; then echo unfinished=; fi
[ ! -e $state/node.json ] || echo node=
if is_running; then
    echo running=
    # A switch restarts the daemon, and dpkg rewrites the files afterward, so times tell only about a tree installed by hand.
    if read_digest $home >/dev/null; then
        [ -e $home/.setup/starting ] || echo current=
    elif [ -n "$digest" ] && [ "$(stat -c %Y $state/lock)" -ge "$(changed_at $home)" ]; then
        echo current=
    fi
fi
[ ! -e $unit ] || echo "unit=$(cat $unit $own_unit.d/*.conf 2>/dev/null | sed -n 's/^ExecStart=//p' | tail -n 1)"
link=/usr/local/bin/swarm
[ ! -e $link ] || [ $link -ef $tree/bin/swarm ] || echo "other=$(readlink -f $link)"
[ ! -d /run/systemd/system ] || echo systemd=
echo "architecture=$(dpkg --print-architecture 2>/dev/null || uname -m)"
echo "glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null)"
parent=${home%/*}
[ -d $parent ] || parent=/
df -Pk $parent | awk 'NR == 2 { print "free=" $4 }'
! has dpkg || echo dpkg=
[ "$(package_status trio-swarm)" != config-files ] || echo removed=
! is_packaged swarm || echo conflict=
[ ! -e /etc/os-release ] || (. /etc/os-release && printf 'distribution=%s\nrelease=%s\n' "${ID:-}" "${VERSION_ID:-}")
is_python_broken $tree || ! $tree/bin/python3 -IB -c 'import pip' 2>/dev/null || echo own_python=
echo "environment=$(grep -s '^version' $tree/pyvenv.cfg)"
for python in python3 python3.15 python3.14 python3.13 python3.12 python3.11; do
    has $python || continue
    printf 'python=%s\npython_version=%s\n' $python "$($python --version 2>&1)"
    $python -IB -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || continue
    ! $python -IB -c 'import ensurepip, venv' 2>/dev/null || echo venv=
    break
done
""",
)

WAIT_FOR_RENEWAL = r"""
list_guards() { grep -lsxz swarm-guard /proc/[0-9]*/cmdline | cut -d / -f 3; }
read_seconds_left() { sed -n 's/^it_value: (\([0-9]*\),.*/\1/p' /proc/$1/fdinfo/3 2>/dev/null || true; }

# Waits for up to 12 s until the timers of the guard processes $@ move, which they do when their leases are renewed.
wait_for_renewal() {
    shortest=
    for attempt in $(seq 120); do
        last=$shortest
        shortest=$(for pid; do read_seconds_left $pid; done | sort -n | head -n 1)
        [ -n "$shortest" ] && [ $shortest -le ${last:-$shortest} ] || return 0
        sleep 0.1
    done
}
"""
"""Shell functions that let a restart begin with whole leases for the at-most-one tasks (`ports/system/guards.py`). They
only read from the kernel, and therefore also work with the daemon of an earlier release.
"""

CARRY_FILES = r"""
carry_files() (
    cd $1 || exit
    records='lib/python3*/site-packages/*.dist-info/RECORD'
    installed=$(sed -En 's#^(\.\./)+([^,]*),.*#\2#p' $1/$records $2/$records 2>/dev/null || true)
    find bin share ! -type d 2>/dev/null | grep -vxE 'bin/(swarm|python[0-9.]*|𝜋thon|[Aa]ctivate(\.\w+)?)' |
        grep -vxF -e "$installed" | xargs -r -d '\n' cp -a --parents --remove-destination -t $2 || exit
    # The unit, and the lease guards of the outgoing daemon, may run Python by a name such as python3.11.
    for python in $(grep -ohs "$1/bin/python[0-9.]*" bin/swarm $3); do
        [ -e $2/bin/${python##*/} ] || ln -sfn python3 $2/bin/${python##*/} || exit
    done
)
"""
"""A shell function that gives the tree $2 what must outlive the tree $1, whose unit is $3. That includes the owner's files
in `bin` and `share`, which are those that neither Python nor pip has put there.
"""

# These functions check each exit code, because a caller that tests their result turns `set -e` off.
_SWITCHING_PRELUDE = (
    PRELUDE
    + WAIT_FOR_RENEWAL
    + CARRY_FILES
    + r"""
stop_daemon() {
    for tree in $home $home.staged $home.previous; do
        is_running && ls $tree/lib/python3*/site-packages/swarm/actors/networks/standby.py >/dev/null 2>&1 || continue
        ! is_python_broken $tree || continue
        timeout 20 $tree/bin/python3 -P -m swarm.actors.networks.standby $state || true
        break
    done
    ! is_running || wait_for_renewal $(list_guards)
    [ ! -e $unit ] || timeout 120 systemctl stop swarm.service || true
    is_running || return 0
    for name in $(grep -zoiE '^(DOCKER_\w+|SSL_CERT_\w+|https?_proxy)' "/proc/$(cat $state/lock)/environ" | tr '\0' ' '); do
        echo "warning: the daemon was started by hand with $name, and now runs under systemd;" \
            "set the variable with \`systemctl edit swarm\`"
    done
    tree=$home
    ! is_python_broken $home || tree=$home.staged
    timeout 120 $tree/bin/python3 -P -m swarm stop --state-dir $state
}

# On a slow server, the interim resolver is still importing the tree's files when the daemon exits. Once it runs, it closes
# a connection that makes no request (`ports/system/dns_handover.py`).
stop_node() {
    stop_daemon || return
    [ ! -S $state/agent/dns ] || timeout 30 $home/bin/python3 -IBS -c 'import socket, sys
resolver = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
resolver.connect(sys.argv[1])
resolver.shutdown(socket.SHUT_WR)
resolver.recv(1)' $state/agent/dns 2>/dev/null || true
}

# The units of earlier releases count as started before the daemon has loaded, so ask the daemon too.
start_node() {
    [ -e $state/node.json ] || return 0
    systemctl reset-failed swarm.service 2>/dev/null || true
    timeout 120 systemctl start swarm.service || return
    deadline=$(($(date +%s) + 120))
    while systemctl is-active --quiet swarm.service && [ "$(date +%s)" -lt $deadline ]; do
        # Asking any sooner would take CPU time from the starting daemon.
        [ -S $state/swarm.sock ] || { sleep 0.2; continue; }
        code=0
        timeout 30 $home/bin/swarm status --state-dir $state >/dev/null 2>&1 || code=$?
        case $code in
        0) sleep 2; systemctl is-active --quiet swarm.service; return ;;
        5) return 0 ;; # locked
        esac
        sleep 0.5
    done
    return 1
}

show_failure() {
    journalctl --unit swarm.service --lines 12 --output cat --no-pager >&2 || true
    echo "The daemon failed to start." >&2
}

install_unit() {
    mkdir -p ${unit%/*} && cp $1/.setup/unit $unit.new && sync $unit.new && mv $unit.new $unit && systemctl daemon-reload
}

is_same_unit() {
    settings='/^[#;]/d; /^ *$/d; s#/bin/python[0-9.]* #/bin/python3 #g'
    [ "$(sed "$settings" $1)" = "$(sed "$settings" $2)" ]
}

# Records the unit of the installed tree, and chooses one for the tree $1.
choose_unit() {
    if [ -e $unit ] && [ -d $home/.setup ]; then
        cp $unit $home/.setup/unit || return
        if ! is_same_unit $unit $home/.setup/printed-unit; then
            if [ ! -e $1/.setup/unit ] && [ $unit = $own_unit ]; then
                cp $unit $1/.setup/unit || return
                echo "warning: $unit is kept, because it differs from what \`swarm unit\` printed. To get the new" \
                    "program's unit, move your settings to \`systemctl edit swarm\`, and run \`swarm unit >$unit\`"
            elif ! is_same_unit $unit $1/.setup/unit 2>/dev/null; then
                cp $unit $own_unit.edited || return
                echo "warning: your changes to $unit no longer apply. The file is saved as $own_unit.edited;" \
                    "add the settings with \`systemctl edit swarm\`"
            fi
        fi
    elif [ -e $unit ]; then
        cp $unit $own_unit.edited || return
        echo "warning: $unit was left by an earlier installation, and is replaced. It is saved as $own_unit.edited"
    elif [ -d $home/.setup ]; then
        cp $home/.setup/printed-unit $home/.setup/unit || return
    fi
    [ -e $1/.setup/unit ] || cp $1/.setup/printed-unit $1/.setup/unit
}

# Completes a switch, wherever it was interrupted. If the new daemon fails, puts the replaced tree back and fails.
settle() {
    if [ ! -e $home ] && [ -e $home.replaced ]; then
        install_unit $home.replaced && mv -T $home.replaced $home && start_node || return
    fi
    [ -e $home/.setup/starting ] || { rm -rf $home.replaced; return; }
    origin=$(cat $home/.setup/starting)
    if ! { install_unit $home && { ! is_running || stop_node; } && start_node; }; then
        show_failure
        [ -e $home.replaced ] || { rm $home/.setup/starting; return 1; }
        stop_node
        install_unit $home.replaced && mv -T $home $home.$origin && mv -T $home.replaced $home && start_node || return
        rm -rf $home.staged
        echo "The node runs the same program as before." >&2
        return 1
    fi
    # A repair replaces a tree with one of the same program, which leaves nothing to undo.
    if [ $origin = staged ] && [ -e $home.replaced/bin/swarm ] && [ ! -e $home.previous ] && [ -e $state/node.json ] &&
        [ "$(identify $home.replaced)" != "$(identify $home)" ]; then
        mv -T $home.replaced $home.previous || return
    fi
    rm $home/.setup/starting && rm -rf $home.replaced $home.staged
}

restart() {
    stop_node && start_node || { show_failure; return 1; }
}

switch_to() {
    settle || return
    [ -e $home.$1 ] || { restart; return; }
    if foreign=$(list_foreign_files $home); then
        echo "Move these files out of $home, which is replaced:" $foreign >&2
        return 1
    fi
    [ ! -e $home/bin/swarm ] || carry_files $home $home.$1 $unit || return
    [ $1 = previous ] || [ -e $home/bin/swarm ] || rm -rf $home.previous
    read_digest $home.$1 >/dev/null || echo "$(identify $home.$1) $(fingerprint $home.$1)" >$home.$1/.setup/digest || return
    choose_unit $home.$1 && touch $home.$1/.setup/unfinished && echo $1 >$home.$1/.setup/starting || return
    sync $home.$1/.setup $home.$1/.setup/* || return
    if ! { stop_node && { [ ! -e $home ] || mv -T $home $home.replaced; } && mv -T $home.$1 $home; }; then
        settle && start_node
        return 1
    fi
    settle
}
"""
)
_START_REMEDY = "see `journalctl -u swarm` on the server, fix the cause, and run the command again"
_SWITCH_TIMEOUT_S = 1200.0

ACTIVATE = Step("starting the new program", _SWITCHING_PRELUDE + "switch_to staged", _START_REMEDY, _SWITCH_TIMEOUT_S)
REVERT = Step(
    "starting the previous program", _SWITCHING_PRELUDE + "switch_to previous", _START_REMEDY, _SWITCH_TIMEOUT_S
)
RESTART = Step("restarting the daemon", _SWITCHING_PRELUDE + "settle && restart", _START_REMEDY, _SWITCH_TIMEOUT_S)

FINISH = Step(
    "completing the installation",
    _SWITCHING_PRELUDE
    + r"""
settle
if [ -e $home/.setup/unfinished ] && [ -e $home/.setup/package.deb ]; then
    selection=$(dpkg-query --show --showformat='${db:Status-Want}' trio-swarm 2>/dev/null || true)
    # SYSTEMD_OFFLINE keeps the package's scripts from restarting the daemon again.
    SYSTEMD_OFFLINE=1 dpkg --install $home/.setup/package.deb
    [ "$selection" != hold ] || echo trio-swarm hold | dpkg --set-selections
    systemctl daemon-reload
fi
if [ $home = /opt/swarm ]; then
    mkdir -p /usr/local/bin
    ln -sfn $home/bin/swarm /usr/local/bin/swarm
    # On other distributions, sudo's PATH lacks /usr/local/bin.
    has dpkg || [ -e /usr/bin/swarm ] || ln -sfn $home/bin/swarm /usr/bin/swarm
fi
systemctl enable --quiet swarm.service
rm -f $home/.setup/unfinished $home/.setup/package.deb
""",
    timeout_s=_SWITCH_TIMEOUT_S,
)

DISCARD_PREVIOUS = Step(
    "deleting the previous program",
    PRELUDE
    + r"""
rm -rf $home.work
# After the rename, an interruption cannot leave half of a tree to return to.
[ ! -e $home.previous ] || mv -T $home.previous $home.work
rm -rf $home.work $home/.setup/package.deb $home.staged
""",
)
