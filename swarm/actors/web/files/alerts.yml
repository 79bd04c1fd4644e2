# Alert rules for Prometheus 2.24 or later. Load them with `rule_files` in prometheus.yml. They expect that the job which
# scrapes the nodes is called swarm; adjust times and limits to your own needs.
groups:
  - name: swarm
    rules:
      - alert: SwarmNodeSilent
        expr: up{job="swarm"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Its daemon or machine is down, or Prometheus cannot reach it. On the machine: swarm status"

      - alert: SwarmNodeNotReady
        expr: swarm_node_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no session with the managers"
          description: "Its tasks keep running, but it gets no new ones. On the machine: swarm status"

      - alert: SwarmNoLeader
        expr: swarm_raft_has_leader == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "Too few managers reach each other, so nothing can be changed or replaced. On a manager: swarm status"

      - alert: SwarmLeaderUnstable
        expr: increase(swarm_raft_leader_changes_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "The managers keep electing leaders"
          description: "Look at the delays of disks, event loops and the network between the managers."

      - alert: SwarmManagerUnreachable
        expr: swarm_raft_peer_reachable == 0 and on (instance) swarm_raft_is_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The leader does not reach the manager at {{ $labels.peer }}"
          description: "Losing one more manager may stop the cluster. On a manager: swarm node ls"

      - alert: SwarmManagerBehind
        expr: swarm_raft_peer_lag_entries > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The manager at {{ $labels.peer }} is {{ $value }} entries behind"
          description: "Its disk or its connection is too slow."

      - alert: SwarmNodesLost
        expr: swarm_nodes{state!="ready"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes are {{ $labels.state }}"
          description: "swarm node ls names them. One that never returns: swarm node rm --force NODE"

      - alert: SwarmServiceDown
        expr: swarm_alert_firing{kind="service-down"} == 1
        labels: {severity: critical}
        annotations:
          summary: "Service {{ $labels.name }} has no running task"
          description: "The reason: swarm svc why {{ $labels.name }}"

      - alert: SwarmServiceIncomplete
        expr: swarm_service_tasks_running < swarm_service_tasks_desired
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Service {{ $labels.service }} runs only {{ $value }} of its tasks"
          description: "The reason: swarm svc why {{ $labels.service }}"

      - alert: SwarmServiceFailing
        expr: increase(swarm_service_task_failures_total[10m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "Tasks of service {{ $labels.service }} keep failing"
          description: "The reason: swarm svc why {{ $labels.service }}; their output: swarm svc logs {{ $labels.service }}"

      - alert: SwarmTasksFailing
        expr: swarm_alert_firing{kind="tasks-failing"} == 1
        labels: {severity: warning}
        annotations:
          summary: "Tasks of service {{ $labels.name }} crash or are killed again and again"
          description: "The reason: swarm svc why {{ $labels.name }}"

      - alert: SwarmUpdatePaused
        expr: swarm_service_update_paused == 1
        labels: {severity: warning}
        annotations:
          summary: "The update of service {{ $labels.service }} is paused"
          description: "New tasks failed. Return with swarm svc rollback {{ $labels.service }}, or correct it with swarm svc update"

      - alert: SwarmReleaseFailed
        expr: swarm_alert_firing{kind="release-failed"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A release of stack {{ $labels.name }} failed"
          description: "The reason: swarm stack history {{ $labels.name }}"

      - alert: SwarmJobRunFailed
        expr: swarm_alert_firing{kind="run-failed"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A scheduled run of job {{ $labels.name }} failed"
          description: "The reason: swarm svc why {{ $labels.name }}; its output: swarm svc logs {{ $labels.name }}"

      - alert: SwarmJobRunMissed
        expr: swarm_alert_firing{kind="run-missed"} == 1
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.name }} missed a scheduled run"
          description: "The reason: swarm svc why {{ $labels.name }}"

      - alert: SwarmServiceSetAside
        expr: swarm_services_set_aside > 0
        labels: {severity: critical}
        annotations:
          summary: "The managers hit a bug and leave {{ $value }} services as they are"
          description: "swarm svc ls marks them, and swarm svc why NAME shows the bug."

      - alert: SwarmVolumeBlocked
        expr: swarm_volume_blocked == 1 unless swarm_volume_conflict == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No task can start with volume {{ $labels.volume }}"
          description: "Its data is missing, outdated or unconfirmed. The remedy: swarm volume inspect {{ $labels.volume }}"

      - alert: SwarmVolumeConflict
        expr: swarm_volume_conflict == 1
        labels: {severity: critical}
        annotations:
          summary: "Volume {{ $labels.volume }} has diverged data on several nodes"
          description: "No task starts until you promote one directory. Compare them: swarm volume inspect {{ $labels.volume }}"

      - alert: SwarmVolumeReplicasMissing
        expr: swarm_volume_replicas_available < swarm_volume_replicas_desired
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} has only {{ $value }} of its copies"
          description: "The reason: swarm volume inspect {{ $labels.volume }}"

      - alert: SwarmVolumeReplicaStale
        expr: swarm_volume_replica_age_seconds > 2 * swarm_volume_replication_interval_seconds + 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The newest copy of volume {{ $labels.volume }} is {{ $value | humanizeDuration }} old"
          description: "A failover would lose all writes since then. The reason: swarm volume inspect {{ $labels.volume }}"

      - alert: SwarmBackupFailed
        expr: swarm_alert_firing{kind="backup-failed"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The last attempt to back up {{ $labels.name }} failed"
          description: "The reason: swarm alert status"

      - alert: SwarmBackupOverdue
        expr: swarm_alert_firing{kind="backup-overdue"} == 1
        labels: {severity: critical}
        annotations:
          summary: "A scheduled backup of {{ $labels.name }} is missing"
          description: "Writes since the last backup are not protected. The reason: swarm doctor"

      - alert: SwarmBackupCheckFailed
        expr: swarm_alert_firing{kind="backup-check-failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The backups of {{ $labels.name }} could not be read back"
          description: "A restore may fail. The reason: swarm alert status"

      - alert: SwarmBackupAtRisk
        expr: swarm_alert_firing{kind="backup-at-risk"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The backups of {{ $labels.name }} may not restore its data"
          description: "The reason: swarm alert status"

      - alert: SwarmBackupMaintenanceFailed
        expr: swarm_alert_firing{kind="backup-maintenance-failed"} == 1
        labels: {severity: warning}
        annotations:
          summary: "Old backups of {{ $labels.name }} cannot be listed or deleted"
          description: "The target keeps growing. The reason: swarm alert status"

      - alert: SwarmCertificateExpires
        expr: swarm_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "It is renewed long before, unless the node cannot reach the managers."

      - alert: SwarmDiskLow
        expr: swarm_alert_firing{kind="disk-low"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A disk of node {{ $labels.name }} is nearly full"
          description: "It holds the node's state or the engine's images and volumes. Which one: swarm alert status"

      - alert: SwarmMemoryLow
        expr: swarm_alert_firing{kind="memory-low"} == 1
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} is short of memory"
          description: "The kernel may kill tasks. What uses the memory: swarm stats"

      - alert: SwarmTokenExpiring
        expr: swarm_alert_firing{kind="token-expiring"} == 1
        labels: {severity: warning}
        annotations:
          summary: "An access token is about to expire, or has expired"
          description: "Which one: swarm user ls"

      - alert: SwarmIngressDown
        expr: swarm_alert_firing{kind="ingress-down"} == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.name }} serves no routes"
          description: "The reason: swarm route ls"

      - alert: SwarmRouteRenewalFailed
        expr: swarm_alert_firing{kind="renewal-failed"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.name }} cannot be renewed"
          description: "The reason: swarm route ls"

      - alert: SwarmRouteCertificateExpiring
        expr: swarm_alert_firing{kind="certificate-expiring"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.name }} has less than a tenth of its lifetime left"
          description: "The reason: swarm route ls"

      - alert: SwarmWebhookFailing
        expr: swarm_webhook_consecutive_failures > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Alerts do not reach webhook {{ $labels.webhook }}"
          description: "The reason: swarm alert ls"

      - alert: SwarmDiskFull
        expr: swarm_state_free_bytes < 1e9 unless swarm_state_disk_low == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left on the disk of its state directory"
          description: "A manager with a full disk acknowledges nothing."

      - alert: SwarmDiskSlow
        expr: histogram_quantile(0.99, rate(swarm_raft_flush_duration_seconds_bucket[10m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a write"
          description: "Every change in the cluster waits for the disks of a majority of the managers."

      - alert: SwarmLoopDelayed
        expr: histogram_quantile(0.99, rate(swarm_loop_delay_seconds_bucket[10m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The daemon on {{ $labels.instance }} reacts {{ $value | humanizeDuration }} late"
          description: "The machine is overloaded. Late heartbeats make healthy nodes look lost."
