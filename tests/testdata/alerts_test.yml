# `promtool test rules`: which alerts fire, and what they say.
rule_files: [RULES]
evaluation_interval: 30s
tests:
  - interval: 30s
    input_series:
      - {series: 'up{job="swarm", instance="a"}', values: 0x20}
      - {series: 'swarm_raft_has_leader{instance="b"}', values: 1x4 0x20}
      - {series: 'swarm_raft_is_leader{instance="b"}', values: 1x20}
      - {series: 'swarm_raft_is_leader{instance="c"}', values: 0x20}
      - {series: 'swarm_raft_peer_reachable{instance="b", peer="d:4242"}', values: 0x20}
      - {series: 'swarm_raft_peer_reachable{instance="c", peer="d:4242"}', values: 0x20}
      - {series: 'swarm_service_tasks_desired{instance="b", service="web"}', values: 3x20}
      - {series: 'swarm_service_tasks_running{instance="b", service="web"}', values: 2x20}
      - {series: 'swarm_service_tasks_desired{instance="b", service="api"}', values: 3x20}
      - {series: 'swarm_service_tasks_running{instance="b", service="api"}', values: 1x4 3x20}
      - {series: 'swarm_service_update_paused{instance="b", service="web"}', values: 1x20}
      - {series: 'swarm_state_free_bytes{instance="b"}', values: 5e8x20}
      - {series: 'swarm_state_free_bytes{instance="small"}', values: 5e8x20}
      - {series: 'swarm_state_disk_low{instance="small"}', values: 0x20}
    alert_rule_test:
      - eval_time: 8m
        alertname: SwarmNodeSilent
        exp_alerts:
          - exp_labels: {severity: critical, job: swarm, instance: a}
            exp_annotations:
              summary: a does not answer
              description: "Its daemon or machine is down, or Prometheus cannot reach it. On the machine: swarm status"
      - eval_time: 2m
        alertname: SwarmNoLeader
      - eval_time: 8m
        alertname: SwarmManagerUnreachable
        exp_alerts:
          - exp_labels: {severity: critical, instance: b, peer: "d:4242"}
            exp_annotations:
              summary: The leader does not reach the manager at d:4242
              description: "Losing one more manager may stop the cluster. On a manager: swarm node ls"
      - eval_time: 8m
        alertname: SwarmServiceIncomplete
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, service: web}
            exp_annotations:
              summary: Service web runs only 2 of its tasks
              description: "The reason: swarm svc why web"
      - eval_time: 8m
        alertname: SwarmDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: b}
            exp_annotations:
              summary: b has 476.8MiB left on the disk of its state directory
              description: A manager with a full disk acknowledges nothing.
  - interval: 30s
    input_series:
      - {series: 'swarm_volume_blocked{volume="gone"}', values: 1x40}
      - {series: 'swarm_volume_blocked{volume="forked"}', values: 1x40}
      - {series: 'swarm_volume_conflict{volume="forked"}', values: 1x40}
      - {series: 'swarm_volume_replicas_desired{volume="short"}', values: 2x40}
      - {series: 'swarm_volume_replicas_available{volume="short"}', values: 1x40}
      - {series: 'swarm_volume_replicas_desired{volume="new"}', values: 1x40}
      - {series: 'swarm_volume_replicas_available{volume="new"}', values: 0x20 1x20}
      - {series: 'swarm_volume_replica_age_seconds{volume="stale"}', values: 0+30x40}
      - {series: 'swarm_volume_replication_interval_seconds{volume="stale"}', values: 60x40}
      - {series: 'swarm_volume_replica_age_seconds{volume="hourly"}', values: 3000+30x40}
      - {series: 'swarm_volume_replication_interval_seconds{volume="hourly"}', values: 3600x40}
    alert_rule_test:
      - eval_time: 1m
        alertname: SwarmVolumeBlocked
      - eval_time: 3m
        alertname: SwarmVolumeBlocked
        exp_alerts:
          - exp_labels: {severity: critical, volume: gone}
            exp_annotations:
              summary: No task can start with volume gone
              description: "Its data is missing, outdated or unconfirmed. The remedy: swarm volume inspect gone"
      - eval_time: 1m
        alertname: SwarmVolumeConflict
        exp_alerts:
          - exp_labels: {severity: critical, volume: forked}
            exp_annotations:
              summary: Volume forked has diverged data on several nodes
              description: "No task starts until you promote one directory. Compare them: swarm volume inspect forked"
      - eval_time: 16m
        alertname: SwarmVolumeReplicasMissing
        exp_alerts:
          - exp_labels: {severity: warning, volume: short}
            exp_annotations:
              summary: Volume short has only 1 of its copies
              description: "The reason: swarm volume inspect short"
      - eval_time: 7m
        alertname: SwarmVolumeReplicaStale
      - eval_time: 10m
        alertname: SwarmVolumeReplicaStale
        exp_alerts:
          - exp_labels: {severity: warning, volume: stale}
            exp_annotations:
              summary: The newest copy of volume stale is 10m 0s old
              description: "A failover would lose all writes since then. The reason: swarm volume inspect stale"
  - interval: 30s
    input_series:
      - {series: 'swarm_alert_firing{kind="service-down", name="web"}', values: 1x10 stale}
      - {series: 'swarm_alert_firing{kind="release-failed", name="shop"}', values: 1x10 stale}
      - {series: 'swarm_alert_firing{kind="run-failed", name="dump"}', values: 1x10 stale}
      - {series: 'swarm_alert_firing{kind="run-missed", name="report"}', values: 1x10 stale}
      - {series: 'swarm_alert_firing{kind="disk-low", name="w1"}', values: 1x10 stale}
      - {series: 'swarm_alert_firing{kind="ingress-down", name="w2"}', values: 1x10 stale}
      - {series: 'swarm_alert_firing{kind="renewal-failed", name="shop.example.com"}', values: 1x10 stale}
      - {series: 'swarm_alert_firing{kind="certificate-expiring", name="*.example.com"}', values: 1x10 stale}
      - {series: 'swarm_webhook_consecutive_failures{webhook="dead"}', values: 1+1x30}
      - {series: 'swarm_webhook_consecutive_failures{webhook="recovered"}', values: 1x5 0x25}
    alert_rule_test:
      - eval_time: 1m
        alertname: SwarmServiceDown
        exp_alerts:
          - exp_labels: {severity: critical, kind: service-down, name: web}
            exp_annotations:
              summary: Service web has no running task
              description: "The reason: swarm svc why web"
      - eval_time: 1m
        alertname: SwarmReleaseFailed
        exp_alerts:
          - exp_labels: {severity: warning, kind: release-failed, name: shop}
            exp_annotations:
              summary: A release of stack shop failed
              description: "The reason: swarm stack history shop"
      - eval_time: 1m
        alertname: SwarmJobRunFailed
        exp_alerts:
          - exp_labels: {severity: warning, kind: run-failed, name: dump}
            exp_annotations:
              summary: A scheduled run of job dump failed
              description: "The reason: swarm svc why dump; its output: swarm svc logs dump"
      - eval_time: 1m
        alertname: SwarmJobRunMissed
        exp_alerts:
          - exp_labels: {severity: warning, kind: run-missed, name: report}
            exp_annotations:
              summary: Job report missed a scheduled run
              description: "The reason: swarm svc why report"
      - eval_time: 1m
        alertname: SwarmDiskLow
        exp_alerts:
          - exp_labels: {severity: warning, kind: disk-low, name: w1}
            exp_annotations:
              summary: A disk of node w1 is nearly full
              description: "It holds the node's state or the engine's images and volumes. Which one: swarm alert status"
      - eval_time: 1m
        alertname: SwarmIngressDown
        exp_alerts:
          - exp_labels: {severity: critical, kind: ingress-down, name: "w2"}
            exp_annotations:
              summary: Node w2 serves no routes
              description: "The reason: swarm route ls"
      - eval_time: 1m
        alertname: SwarmRouteRenewalFailed
        exp_alerts:
          - exp_labels: {severity: warning, kind: renewal-failed, name: "shop.example.com"}
            exp_annotations:
              summary: The certificate of shop.example.com cannot be renewed
              description: "The reason: swarm route ls"
      - eval_time: 1m
        alertname: SwarmRouteCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: critical, kind: certificate-expiring, name: "*.example.com"}
            exp_annotations:
              summary: The certificate of *.example.com has less than a tenth of its lifetime left
              description: "The reason: swarm route ls"
      - eval_time: 7m
        alertname: SwarmServiceDown
      - eval_time: 11m
        alertname: SwarmWebhookFailing
        exp_alerts:
          - exp_labels: {severity: warning, webhook: dead}
            exp_annotations:
              summary: Alerts do not reach webhook dead
              description: "The reason: swarm alert ls"
