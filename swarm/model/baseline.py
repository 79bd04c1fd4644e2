"""Lists the container settings that give no access to the host. Deployers may use them, and so may a backup's copy.

`access/values.py` names their source.
"""

from __future__ import annotations

ALLOWED_CAPABILITIES = frozenset({
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "SETFCAP", "SETGID",
    "SETPCAP", "SETUID", "SYS_CHROOT",
})  # fmt: skip
ALLOWED_SYSCTLS = frozenset({
    "kernel.shm_rmid_forced", "net.ipv4.ip_local_port_range", "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start", "net.ipv4.ping_group_range", "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl", "net.ipv4.tcp_keepalive_probes", "net.ipv4.tcp_keepalive_time", "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies", "net.ipv4.tcp_wmem",
    # Additions. Servers commonly set these, and they affect only the container's own network namespace.
    "net.core.somaxconn", "net.ipv4.tcp_max_syn_backlog", "net.ipv4.tcp_tw_reuse", "net.ipv6.conf.all.disable_ipv6",
    "net.ipv6.conf.default.disable_ipv6", "net.ipv6.conf.lo.disable_ipv6",
})  # fmt: skip
ALLOWED_SECURITY_OPTIONS = frozenset({
    "no-new-privileges", "no-new-privileges:true", "no-new-privileges=true", "apparmor:docker-default",
    "apparmor=docker-default",
})  # fmt: skip
SANDBOX_RUNTIMES = frozenset({"runsc", "io.containerd.runsc.v1", "kata", "kata-runtime", "io.containerd.kata.v2"})
"""The OCI runtimes that need no privilege. `runc` is excluded: it would bypass a node's default sandbox."""
