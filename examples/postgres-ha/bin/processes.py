"""Runs child processes, and logs."""

import subprocess
import time
from contextlib import contextmanager
from functools import lru_cache


class ChildExited(Exception):
    pass


@lru_cache(maxsize=1)
def log(message):
    """Print a message, unless it repeats the last one."""
    print(time.strftime("%F %T"), "member:", message)


@contextmanager
def run_child(command, stop_signal):
    """Run a program during the block, and wait for it to stop afterward."""
    child = subprocess.Popen(command)
    try:
        yield child
    finally:
        child.send_signal(stop_signal)
        child.wait()


def check_running(child):
    if child.poll() is not None:
        raise ChildExited(f"{child.args[0]} exited with code {child.returncode}")


def wait_until(condition, child):
    """Wait for a condition as long as the child runs."""
    while not condition():
        check_running(child)
        time.sleep(0.5)
