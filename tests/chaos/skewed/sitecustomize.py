"""Skews the wall clock of a daemon under test. Python imports this module automatically, because the directory is in
the daemon's PYTHONPATH.

The skew in seconds is read from the file that CHAOS_CLOCK names; a missing file means no skew. The shipped code needs
no support for this, because the clock port reads `time.time`. OpenSSL's own view of the time is unaffected, and so is
the monotonic clock, which does not jump on a real machine either.
"""

import os
import time

_path = os.environ.get("CHAOS_CLOCK", "")
_true_time = time.time


def _skewed_time() -> float:
    try:
        with open(_path) as file:
            return _true_time() + float(file.read() or 0.0)
    except OSError:
        return _true_time()


if _path:
    time.time = _skewed_time
