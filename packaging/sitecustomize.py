"""Adds the `site-packages` directories of older Python versions to `sys.path`. The bundled Python runs this at startup.

An upgrade with dpkg leaves the owner's own packages, such as executors, in the older version's directory.
"""

import os
import site
import sys

for minor in range(sys.version_info.minor - 1, 10, -1):
    directory = f"{sys.prefix}/lib/python3.{minor}/site-packages"
    if os.path.isdir(directory):
        site.addsitedir(directory)
