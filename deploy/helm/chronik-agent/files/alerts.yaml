# Generated from deploy/prometheus/alerts.yaml by deploy/kubernetes/generate. Do not edit.
groups:
  - name: chronik-agent
    rules:
      - alert: ChronikAgentQuorumLost
        expr: chronik_agent_quorum_status{status="lost"} == 1 unless on(instance) chronik_agent_writable == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that too few voters are alive for a quorum"
          description: "`kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent quorum` lists the missing voters. Start them; if they are permanently lost, run `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent voters recover`."
      - alert: ChronikAgentWritesFailing
        expr: chronik_agent_writable == 0 unless on(instance) chronik_agent_quorum_status{status="lost"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that the cluster does not accept writes"
          description: "`kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` shows the cause, such as a missing leader or a full database, and the fix."
      - alert: ChronikAgentNoCopy
        expr: chronik_agent_problems{code="no_copy"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that no server has the cluster's data"
          description: "`kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` says where a copy may be left."
      - alert: ChronikAgentConflict
        expr: chronik_agent_conflict == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports a split brain, or two agents with the same node id"
          description: "`kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent bootstrap` shows the conflicting nodes and the command that resolves the conflict."
      - alert: ChronikAgentCannotRecord
        expr: chronik_agent_bootstrap_reason{code="fault"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its state directory, so it cannot vote in bootstrap"
          description: "Free up space or repair the disk; the agent then resumes automatically. `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent bootstrap` shows the error."
      - alert: ChronikAgentVoterMissing
        expr: chronik_agent_voters_alive < chronik_agent_voters and on(instance) chronik_agent_established == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a missing voter: only {{ $value }} are alive"
          description: "Start the missing voters. `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` lists them, with any planned repair."
      - alert: ChronikAgentDegraded
        expr: chronik_agent_health{health="degraded"} == 1 unless on(instance) chronik_agent_voters_alive < chronik_agent_voters
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a degraded cluster, although no voter is missing"
          description: "`kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` shows the cause, such as a stalled voter or too few voters, and the fix."
      - alert: ChronikAgentServerSilent
        expr: chronik_agent_server_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The local server of {{ $labels.instance }} is not responding"
          description: "`kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent self` shows the agent's request and its result."
      - alert: ChronikAgentServerUnknown
        expr: chronik_agent_server_troubles > 0 unless chronik_agent_server_up
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent on {{ $labels.instance }} cannot check its server"
          description: "Authentication or TLS probably failed. `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent voters` prints the error and the fix."
      - alert: ChronikAgentQuotaNearlyFull
        expr: chronik_agent_server_quota_used_ratio >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The database of {{ $labels.instance }} is at {{ $value | humanizePercentage }} of its quota"
          description: "Writes stop at the quota. `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` shows the fix."
      - alert: ChronikAgentDiskNearlyFull
        expr: chronik_agent_disk_free_bytes < clamp_max(chronik_agent_disk_size_bytes / 10, 2 ^ 30)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The volume of {{ $labels.path }} on {{ $labels.instance }} has {{ $value | humanize1024 }}B free"
          description: "A server fails on a full disk. `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` lists any old copies of its data."
      - alert: ChronikAgentCertificateExpiring
        expr: chronik_agent_certificate_expiry_timestamp_seconds and chronik_agent_certificate_warning_timestamp_seconds <= time()
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate on {{ $labels.instance }} expires at {{ $value | humanizeTimestamp }}"
          description: "A server cannot reconnect with an expired certificate. `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` names it and the fix."
      - alert: ChronikAgentServerWaits
        expr: chronik_agent_bootstrap_decision{decision="wait"} == 1 unless on(instance) chronik_agent_bootstrap_reason{code=~"expect_not_set|observer"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The local server of {{ $labels.instance }} has been waiting to start for ten minutes"
          description: "`kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent bootstrap` shows the reason and the fix."
      - alert: ChronikAgentProviderFails
        expr: chronik_agent_provider_failures > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "provider={{ $labels.provider }} on {{ $labels.instance }} is failing to discover agents"
          description: "`kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent discovery` shows the cause. Members that have already joined are not affected."
      - alert: ChronikAgentBackupOverdue
        expr: chronik_agent_backup_overdue == 1 unless on(instance) (chronik_agent_backup_store_up == 0 or chronik_agent_backup_conflict == 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports that the data has changed, but its backup is overdue"
          description: "`kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent backup now` takes a backup, or prints the error."
      - alert: ChronikAgentBackupStoreDown
        expr: chronik_agent_backup_store_up == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the backup store"
          description: "The cluster keeps running, but backups and recovery need the store. `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` shows the error."
      - alert: ChronikAgentBackupConflict
        expr: chronik_agent_backup_conflict == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The backup store of {{ $labels.instance }} belongs to another cluster"
          description: "This cluster takes no backups until it has a store of its own. `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` shows the fix."
      - alert: ChronikAgentRecentRecovery
        expr: time() - chronik_agent_last_recovery_timestamp_seconds < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports that the cluster was recovered {{ $value | humanizeDuration }} ago"
          description: "Writes may have been lost. `kubectl exec {{ $labels.pod }} --container agent -- /chronik-agent status` shows which copy was restored."
      - alert: ChronikAgentDown
        expr: up{job="chronik-agent"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The agent at {{ $labels.instance }} is not responding"
          description: "Its server keeps running, but gets no repair or backup, and only an intact etcd voter restarts without the agent. Run `kubectl describe pod {{ $labels.pod }}`."
