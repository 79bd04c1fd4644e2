"""Runs at each start of the package's Python, and adds the `site-packages` of the Pythons that earlier packages had.

An upgrade with dpkg leaves there what the machine's owner has installed, such as executors.
"""

import os
import site
import sys

for minor in range(sys.version_info.minor - 1, 10, -1):
    directory = f"{sys.prefix}/lib/python3.{minor}/site-packages"
    if os.path.isdir(directory):
        site.addsitedir(directory)
