"""The scripts that build and check a tree beside the installed program. `program_steps.py` describes the directories."""

from __future__ import annotations

from swarm.commands.servers.program_steps import PRELUDE
from swarm.commands.servers.session import Step
from swarm.plan.servers.program import PACKAGE_REMEDY

_STAGING_PRELUDE = (
    PRELUDE
    + r"""
home=$1 work=$1.work tree=$1.work/tree
"""
)

CLEAR_STAGING = Step(
    "clearing the staging area",
    'for home in /opt/swarm /usr/lib/swarm; do rm -rf "$home.work" "$home.staged" || exit; done',
)

UNPACK = Step(
    "unpacking the program",
    _STAGING_PRELUDE
    + r"""
rm -rf $tree $work/unpacked
mkdir $work/unpacked
case $2 in
*.deb) dpkg-deb --extract "$2" $work/unpacked; mv $work/unpacked/usr/lib/swarm $tree ;;
*) tar -xzf "$2" --no-same-owner -C $work/unpacked; mv $work/unpacked/swarm $tree ;;
esac
""",
    "check the server's disk space, and run the command again",
)
"""Arguments: HOME, and the uploaded Debian package or archive."""

_COPY_PYTHON = r"""
copy_python() {
    python=$(sed -n 's/^executable = //p' $1/pyvenv.cfg 2>/dev/null || true)
    name=${python##*/} copy=$1/lib/interpreter
    [ "$python" = "/usr/bin/$name" ] && [ -x $python ] && [ -d $1/lib/$name ] && [ -e /usr/lib/$name/os.py ] || return 0
    # The copy would not have the system's packages, nor a shared libpython, which Debian's interpreter does not use.
    grep -qx 'include-system-site-packages = false' $1/pyvenv.cfg && ! ldd $python | grep -q libpython || return 0
    rm -rf $copy
    mkdir -p $copy/bin $copy/lib
    cp -p $python $copy/bin
    cp -a /usr/lib/$name $copy/lib
    (cd $copy/lib/$name && rm -rf config-* test sitecustomize.py)
    ln -sfn ../lib/interpreter/bin/$name $1/bin/python3
    for link in python $name; do ln -sfn python3 $1/bin/$link; done
    # Without `home`, Python finds its library by following the link, so the tree runs under any name.
    sed -i '/^home *=/d' $1/pyvenv.cfg
}
"""
"""A shell function that gives the virtual environment $1 a copy of the distribution's Python, or refreshes that copy.

An upgrade of the distribution removes the Python that the environment links to. `apt-mark manual` would not prevent that,
because Ubuntu's `do-release-upgrade` offers to remove the packages that the new release lacks, however they are marked.
"""

_RELOCATE_SCRIPTS = r"""
relocate_scripts() {
    grep -lIF $tree $tree/bin/* $tree/pyvenv.cfg | while read -r script; do sed -i "s#$tree#$home#g" "$script"; done
}
"""
"""A shell function that replaces the staging path with the final path in the `#!` lines that pip has written."""

INSTALL_WHEEL = Step(
    "installing the program's dependencies",
    _STAGING_PRELUDE
    + _COPY_PYTHON
    + _RELOCATE_SCRIPTS
    + r"""
cat >$work/pins
rm -rf $tree
# The environment links to the path by which it was made, and `python3` changes with the distribution.
if [ -n "$3" ]; then "$(readlink -f "$(command -v "$3")")" -m venv $tree; else cp -a $home/. $tree; fi
copy_python $tree
pip() { $tree/bin/python3 -I -m pip --quiet --no-input --no-cache-dir --disable-pip-version-check --retries 2 "$@"; }
export PIP_ROOT_USER_ACTION=ignore
# pip keeps an installed program that has the same version number.
[ -n "$3" ] || pip uninstall --yes trio-swarm
install() { pip install --only-binary :all: "$@"; }
if ! install --constraint $work/pins "$2" 2>$work/errors; then
    [ -s $work/pins ] || { cat $work/errors >&2; exit 1; }
    # Install any supported versions, then each pin that is available, and then whatever that has left unsatisfied.
    # With a missing version as a constraint, pip's resolver would backtrack for minutes.
    install "$2"
    pip freeze >$work/installed
    dropped=
    for pin in $(grep -ivxFf $work/installed $work/pins); do
        install --no-deps $pin 2>/dev/null || dropped="$dropped $pin"
    done
    install "$2"
    [ -z "$dropped" ] || echo "warning: pip cannot get$dropped here, and uses other supported versions"
fi
relocate_scripts
""",
    f"if the server cannot reach a Python package index, {PACKAGE_REMEDY}",
    timeout_s=1800.0,
)
"""Arguments: HOME, the uploaded wheel, and the Python for a new virtual environment, or "" to install into a copy of the
installed tree. Input: the pinned versions.
"""

_PACK = r"""
# Packs the tree $1 as version $2, with the installed package's scripts and its files outside the tree.
pack() {
    root=$work/root
    rm -rf $root
    mkdir -p $root/DEBIAN $root/usr/lib
    cp -al $1/. $root$home 2>/dev/null || { rm -rf $root$home; cp -a $1/. $root$home; }
    rm -rf $root$home/.setup
    # What the owner has added stays out of the package, so that dpkg never deletes it.
    dpkg-query --listfiles trio-swarm >$work/owned
    find $home/ -mindepth 1 -depth | grep -vxFf $work/owned | sed "s#^#$root#" | xargs -r -d '\n' rm -df 2>/dev/null || true
    grep '^/' $work/owned | grep -v "^$home/" | while read -r path; do
        if [ -d "$path" ]; then mkdir -p "$root$path"; elif [ -e "$path" ]; then cp -a "$path" "$root$path"; fi
    done
    [ ! -d $root$state ] || chmod 700 $root$state
    unit_file=$root/usr/lib/systemd/system/swarm.service
    [ $1 = $home ] || cp $1/.setup/printed-unit $unit_file
    for script in preinst postinst prerm postrm; do
        path=$(dpkg-query --control-path trio-swarm $script)
        [ -z "$path" ] || cp -p "$path" $root/DEBIAN/$script
    done
    dpkg-query --status trio-swarm | sed "/^Status:/d; /^Config-Version:/d; s/^Version:.*/Version: $2/" >$root/DEBIAN/control
    dpkg-deb --root-owner-group -Znone --build $root $work/package.deb >/dev/null
    mv $work/package.deb $1/.setup/package.deb
    rm -rf $root
}
"""

_READ_TREE = r"""
import glob, re, shutil, subprocess, sys, sysconfig, zipfile
from importlib import metadata
from pathlib import Path

def normalize(name):
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", name)[0]).lower()

def read_name(found):
    try:
        return found.metadata.get("Name")
    except FileNotFoundError:  # a leftover directory, since Python 3.15
        return None

def list_installed(path):
    named = [found for found in metadata.distributions(path=path) if read_name(found)]
    return {normalize(read_name(found)): found for found in named}

def add_dependencies(names):
    names = list(names)
    for name in names:
        required = [text for text in name in old and old[name].requires or () if not re.search(r"extra\s*==", text)]
        names += set(map(normalize, required)) - set(names)
    return set(names)

# dpkg leaves additions under another package's Python. Those beside the program come last, and so take precedence.
sites = glob.glob(sys.argv[1] + "/lib/python3*/site-packages")
old = list_installed(sorted(sites, key=lambda site: (any(Path(site).glob("trio_swarm-*.dist-info")), site)))
"""
"""Python code that finds the packages of the tree `argv[1]`, which may belong to another version of Python."""

_CARRY_ADDITIONS = (
    _READ_TREE
    + r"""
site, suffix = sysconfig.get_path("purelib"), sysconfig.get_config_var("EXT_SUFFIX")
added = old.keys() - add_dependencies(["trio-swarm", "pip", "setuptools", "wheel"])
for name in (add_dependencies(added) & old.keys()) - list_installed([site]).keys():
    files = old[name].files or ()
    modules = [file.name for file in files if re.search(r"\.cpython-.*\.so$", file.name)]
    if modules and not any(module.endswith(suffix) for module in modules):
        pin = f"{name}=={old[name].version}"
        options = "--no-input --no-cache-dir --disable-pip-version-check --retries 2 --only-binary :all: --no-deps"
        command = [sys.executable, "-I", "-m", "pip", "install", *options.split(), pin]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace")
        if not done.returncode:
            continue
        reason = done.stderr.strip().rpartition("\n")[2]
        print(
            f"warning: {name} was compiled for another Python, and pip cannot get {pin} for Python",
            f"{sysconfig.get_python_version()} ({reason}). Install a version that has such a wheel, before or after the upgrade:",
            f"`{sys.argv[1]}/bin/python3 -m pip install --force-reinstall --no-deps {name}==VERSION`.",
            "Without a package index, list the wheel's directory under `find-links` in /etc/pip.conf",
        )
    for file in files:
        target = Path(site, file).resolve()
        if target.is_relative_to(Path(sys.prefix).resolve()) and file.locate().is_file():
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(file.locate(), target)
"""
)
"""Python code that copies the owner's packages, such as executors, from the installed tree `argv[1]` to the staged tree.

For a package that was compiled for another Python, pip installs the same version instead. If pip fails, the package is
copied anyway, so that `_CHECK_IMPORTS` notices an executor that no longer loads.
"""

REPACK = Step(
    "packing the installed program",
    _STAGING_PRELUDE
    + r"""
mkdir -p $work
"$2" -IB - $home $work <<'END'"""
    + _READ_TREE
    + r"""
program = old["trio-swarm"]
path = f"{sys.argv[2]}/trio_swarm-{program.version}-py3-none-any.whl"
with zipfile.ZipFile(path, "w", strict_timestamps=False) as wheel:
    for file in program.files:
        if file.parts[0] != ".." and file.suffix != ".pyc" and file.locate().is_file():
            wheel.write(file.locate(), file)
dependencies = (add_dependencies(["trio-swarm"]) & old.keys()) - {"trio-swarm"}
print(program.version, *(f"{name}=={old[name].version}" for name in dependencies))
END
""",
    "nothing was replaced; install swarm by hand (docs/install.md), which keeps the node in /var/lib/swarm",
)
"""Makes a wheel of the installed program in HOME.work, and prints its version and the pins of its dependencies.
Arguments: HOME, and a Python that works.
"""

_CHECK_IMPORTS = r"""
import sys, swarm.cli, swarm.actors.node.daemon
from importlib import metadata

for executor in metadata.entry_points(group="swarm.executors"):
    try:
        executor.load()
    except Exception as error:
        problem = f"the executor {executor.name} of {executor.dist.name} does not load with the new program: {error!r}"
        if sys.argv[1] != sys.argv[2]:
            sys.exit(problem)
        print("warning:", problem)
"""
"""Python code that checks a tree. `argv` has the old and the new digest. They are equal in a repair, which must go ahead."""

COMPLETE_STAGING = Step(
    "checking the program",
    _STAGING_PRELUDE
    + _PACK
    + _RELOCATE_SCRIPTS
    + r"""
print_unit() { $1/bin/python3 -IB -m swarm unit --state-dir $state >$work/unit 2>/dev/null && sed "s#$1/#$home/#g" $work/unit; }
rm -rf $tree/.setup
mkdir $tree/.setup
print_unit $tree >$tree/.setup/printed-unit || { $tree/bin/python3 -IB -m swarm unit; exit 1; }
if [ -e $home/bin/swarm ]; then
    mkdir -p $home/.setup
    if [ "$3" = "$(identify $home)" ]; then
        cp $tree/.setup/printed-unit $home/.setup
    else
        print_unit $home >$home/.setup/printed-unit || true
    fi
fi
if [ $home = /usr/lib/swarm ]; then
    ! is_packaged trio-swarm || pack $home "$(dpkg-query --show --showformat='${Version}' trio-swarm)"
    case $2 in
    *.deb) mv "$2" $tree/.setup/package.deb ;;
    *)
        # The package's drop-in for haproxy.service runs this file, which an archive lacks.
        [ ! -e $home/is-haproxy-configured ] || cp -p $home/is-haproxy-configured $tree
        pack $tree "$(echo "$4" | sed -E 's/\.?(a|b|rc|dev)[0-9]/~&/')"
        ;;
    esac
fi
$tree/bin/python3 -IB - $home <<'END'"""
    + _CARRY_ADDITIONS
    + r"""END
relocate_scripts
$tree/bin/python3 -IB - "$(identify $home)" "$3" <<'END'"""
    + _CHECK_IMPORTS
    + r"""END
echo "$3 $(fingerprint $tree)" >$tree/.setup/digest
sync --file-system $tree
mv -T $tree $home.staged
rm -rf $work
""",
    "nothing was replaced; if a third-party executor does not load, upgrade or uninstall it, and run the command again",
    timeout_s=900.0,
)
"""Arguments: HOME, the uploaded file, and the program's digest and version."""
