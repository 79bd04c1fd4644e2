"""Measures backups to an S3 server: how long PostgreSQL is paused, and how a second backup compares with restic alone.

`python -m benchmarks.databases.backups [MB] [pause|second]`. It needs what `benchmarks.databases` needs, and also restic and
SeaweedFS (`weed`).

    pause   backs up a database under load, from a local snapshot and then from a replica. Each backup is restored with
            `--as`, and must pass `pg_amcheck` and hold every commit that was acknowledged before its snapshot
    second  changes 1 % of a volume's files, and times `swarm volume backup` and `restic backup` of the same directory

The exit code is 1 if a restored database is corrupt or lacks a commit.
"""

from __future__ import annotations

import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from shutil import which

from benchmarks.databases.__main__ import CLIENTS, NOBODY, ROW_BYTES, create, create_tables, get_primary_node
from benchmarks.databases.clients import PORT, Clients
from benchmarks.databases.machines import IMAGE, Machines, machines, why_not
from tests.ports.backups.s3 import S3Server, run_s3_server

BACKUPS = 3
LOAD_S = 10
"""Seconds for which the clients write between two backups."""
SECOND_BACKUPS = 7
FILE_BYTES = 1_000_000
RESTORED_PORT = str(PORT + 1)


def find_data_directory(cluster: Machines, volume: str) -> Path:
    """Return the directory that containers mount for a volume."""
    [view] = cluster.ask("volume", "inspect", volume)
    return cluster.folder / view["homes"][0] / "docker" / "volumes" / volume / "_data"


def measure_changed_bytes(directory: Path, since: float) -> int:
    """Return the total size of the files that were modified after a time."""
    lines = subprocess.run(
        ["find", directory, "-ignore_readdir_race", "-type", "f", "-newermt", f"@{since}", "-printf", "%s\n"],
        capture_output=True,
        check=True,
    ).stdout
    return sum(map(int, lines.split()))


def verify_database(directory: Path, commits: Sequence[tuple[int, int]]) -> str:
    """Start PostgreSQL on restored data. Return what is wrong with it, or an empty string."""
    programs = Path(which("postgres") or "").resolve().parent
    connection = ("-h", "127.0.0.1", "-p", RESTORED_PORT, "-U", "postgres")
    (directory / "pg" / "postmaster.pid").unlink()
    # The engine's directories are closed to other users, so the server gets the data through a bind mount.
    options = f"-c port={RESTORED_PORT} -c listen_addresses=127.0.0.1 -c unix_socket_directories="
    script = f"mount --bind {directory} /mnt && exec {NOBODY} {programs}/postgres -D /mnt/pg {options}"
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", script], cwd="/", stderr=subprocess.DEVNULL) as server:
        try:
            while subprocess.run([programs / "pg_isready", "-q", *connection]).returncode:
                if server.poll() is not None:
                    return "PostgreSQL does not start"
                time.sleep(0.2)
            check = [programs / "pg_amcheck", *connection, "--install-missing", "--heapallindexed", "--all"]
            if subprocess.run(check).returncode:
                return "pg_amcheck fails"

            def query(sql: str) -> list[str]:
                return subprocess.check_output(["psql", "-qAtX", *connection, "-c", sql], text=True).splitlines()

            if query("select sum(balance) = (select count(*) from written) from accounts") != ["t"]:
                return "a transaction is incomplete"
            stored = {tuple(map(int, line.split("|"))) for line in query("select client, number from written")}
            missing = sum(commit not in stored for commit in commits)
            return f"{missing} acknowledged commits are missing" if missing else ""
        finally:
            server.terminate()


def measure_pauses(cluster: Machines, megabytes: int) -> bool:
    """Back up a database under load, and restore each backup. Return True if all restored databases are intact."""
    rows = megabytes * 1_000_000 // ROW_BYTES
    create(cluster)
    create_tables(rows)
    cluster.swarm("volume", "update", "pgdata", "--backup", "s3", "--backup-schedule", "none", "--keep", "all")
    live, previous_at = find_data_directory(cluster, "pgdata"), 0.0
    clock_offset = time.time() - time.monotonic()
    backups = []
    with Clients(CLIENTS, rows) as clients:
        for source in ("local snapshot", "replica"):
            if source == "replica":
                cluster.swarm("volume", "update", "pgdata", "--copies", "1", "--copy-every", "24h")
            for _ in range(BACKUPS):
                time.sleep(LOAD_S)
                changed_gb, began = measure_changed_bytes(live, previous_at) / 1e9, time.monotonic()
                cluster.swarm("volume", "backup", "pgdata")
                backup = cluster.ask("volume", "backups", "pgdata")[0]["backup"]
                backups.append(backup)
                previous_at = backup["at"]
                print(
                    f"{source}: {changed_gb:.2f} GB of changed files, paused {backup['paused_s']:.2f} s "
                    f"({backup['paused_s'] / changed_gb:.2f} s/GB), no commit for {clients.longest_gap_s(began):.2f} s, "
                    f"backup took {time.monotonic() - began:.0f} s",
                    flush=True,
                )
    problems = []
    for number, backup in enumerate(backups):
        name, began = f"check{number}", time.monotonic()
        node = get_primary_node(cluster)
        cluster.swarm("volume", "restore", "pgdata", "--backup", backup["snapshot"], "--as", name, "--node", node)
        restore_s = time.monotonic() - began
        commits = [commit[1:] for commit in clients.commits if commit[0] + clock_offset < backup["at"]]
        problems.append(verify_database(find_data_directory(cluster, name), commits))
        result = problems[-1] or f"pg_amcheck passes, all {len(commits)} earlier commits are there"
        print(f"restore in {restore_s:.0f} s: {result}", flush=True)
    cluster.swarm("svc", "rm", "db")
    return not any(problems)


def measure_second_backup(cluster: Machines, s3: S3Server, megabytes: int) -> None:
    """Time incremental backups of a mounted volume, by the cluster and by restic alone, in alternating order."""
    mounts = [
        word
        for path in ("/usr", "/lib", "/lib64")
        for word in ("--mount", f"type=bind,source={path},target={path},readonly")
    ]
    cluster.swarm("svc", "create", "--name", "files", "--image", IMAGE, "--no-resolve-image", "--network", "host", *mounts,
                  "--mount", "type=volume,source=files,target=/data", "--", "/usr/bin/sleep", "infinity")  # fmt: skip
    cluster.swarm("volume", "update", "files", "--backup", "s3", "--backup-schedule", "none")
    directory, draw = find_data_directory(cluster, "files"), random.Random(1)
    environment = {
        **s3.environment,
        "PATH": os.environ["PATH"],
        "RESTIC_REPOSITORY": s3.build_url("plain"),
        "RESTIC_PASSWORD": "benchmark",
        "RESTIC_CACHE_DIR": str(cluster.folder / "restic-cache"),
    }

    def run_restic(*arguments: str) -> str:
        return subprocess.check_output(["restic", *arguments], env=environment, text=True)

    contenders: dict[str, Callable[[], str]] = {
        "swarm": lambda: cluster.swarm("volume", "backup", "files"),
        "restic": lambda: run_restic("backup", str(directory)),
    }
    times: dict[str, list[float]] = {name: [] for name in contenders}
    run_restic("init")
    for round in range(1 + SECOND_BACKUPS):
        for number in draw.sample(range(megabytes), max(1, megabytes // 100) if round else megabytes):
            (directory / str(number)).write_bytes(draw.randbytes(FILE_BYTES))
        os.sync()
        for name in sorted(contenders, reverse=round % 2 == 1):
            time.sleep(8)  # The cluster backs up its own state and applies the retention rule after each backup.
            began = time.monotonic()
            contenders[name]()
            times[name].append(time.monotonic() - began)
    for name, (first, *later) in times.items():
        print(
            f"{name}: first backup {first:.1f} s; then median {statistics.median(later):.2f} s, worst {max(later):.2f} s"
        )
    ratio = statistics.median(times["swarm"][1:]) / statistics.median(times["restic"][1:])
    print(f"ratio {ratio:.2f}, with {run_restic('version').split(' compiled')[0]}")


def main() -> None:
    """Run the parts in a private network namespace."""
    if reason := why_not() or next((f"{tool} is not installed" for tool in ("restic", "weed") if not which(tool)), ""):
        print(f"nothing is measured: {reason}")
        return
    if "--inside" not in sys.argv:
        script = 'ip link set lo up && exec "$0" -m benchmarks.databases.backups --inside "$@"'
        os.execvp("unshare", ["unshare", "--net", "--mount", "sh", "-c", script, sys.executable, *sys.argv[1:]])
    megabytes = int(next((word for word in sys.argv[1:] if word.isdigit()), "1000"))
    with machines(["w1", "w2"]) as cluster, run_s3_server(cluster.folder / "s3", ()) as s3:
        credentials = cluster.folder / "s3.env"
        credentials.write_text("".join(f"{name}={value}\n" for name, value in s3.environment.items()))
        cluster.swarm("backup-target", "add", "s3", s3.build_url("backups"), "--env-file", str(credentials))
        print(f"{megabytes} MB, load {os.getloadavg()[0]:.1f}", flush=True)
        if "pause" not in sys.argv:
            measure_second_backup(cluster, s3, megabytes)
        if "second" not in sys.argv and not measure_pauses(cluster, megabytes):
            sys.exit("a restored database is corrupt or lacks a commit")


if __name__ == "__main__":
    main()
