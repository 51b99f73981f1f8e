# Checks that each alert fires at the expected time, and not earlier.
rule_files: [alerts.yaml]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - series: 'chronik_agent_quorum_status{instance="a", status="lost"}'
        values: "0 0 1x40"
      - series: 'chronik_agent_conflict{instance="a"}'
        values: "0 1x40"
      - series: 'chronik_agent_bootstrap_reason{instance="a", code="fault"}'
        values: "_ 1x40"
      - series: 'chronik_agent_voters{instance="a"}'
        values: "3x80"
      - series: 'chronik_agent_established{instance="a"}'
        values: "1x80"
      - series: 'chronik_agent_voters_alive{instance="a"}'
        values: "3 2x80"
      # Before bootstrap, expected voters do not count as missing.
      - series: 'chronik_agent_voters{instance="b"}'
        values: "3x80"
      - series: 'chronik_agent_established{instance="b"}'
        values: "0x80"
      - series: 'chronik_agent_voters_alive{instance="b"}'
        values: "2x80"
      - series: 'chronik_agent_server_up{instance="a"}'
        values: "1 0x80"
      # The server of instance a is down; only that of instance b has an unknown state.
      - series: 'chronik_agent_server_quota_used_ratio{instance="a"}'
        values: "0.8+0x100"
      - series: 'chronik_agent_server_quota_used_ratio{instance="b"}'
        values: "0.79+0x100"
      - {series: 'chronik_agent_disk_free_bytes{instance="a"}', values: "99+0x100"}
      - {series: 'chronik_agent_disk_size_bytes{instance="a"}', values: "1000+0x100"}
      - {series: 'chronik_agent_disk_free_bytes{instance="b"}', values: "2000000000+0x100"}
      - {series: 'chronik_agent_disk_size_bytes{instance="b"}', values: "100000000000+0x100"}
      - {series: 'chronik_agent_certificate_warning_timestamp_seconds{instance="a"}', values: "600+0x100"}
      - {series: 'chronik_agent_certificate_expiry_timestamp_seconds{instance="a"}', values: "90000+0x100"}
      - {series: 'chronik_agent_certificate_warning_timestamp_seconds{instance="b"}', values: "60000+0x100"}
      - {series: 'chronik_agent_certificate_expiry_timestamp_seconds{instance="b"}', values: "90000+0x100"}
      - series: 'chronik_agent_server_troubles{instance="a"}'
        values: "1x80"
      - series: 'chronik_agent_server_troubles{instance="b"}'
        values: "1x80"
      - series: 'chronik_agent_bootstrap_decision{instance="a", decision="wait"}'
        values: "1x80"
      - series: 'chronik_agent_provider_failures{instance="a", provider="dns", number="1"}'
        values: "0 1+1x80"
      # The servers of instance d keep their quorum while most agents are down.
      - series: 'chronik_agent_quorum_status{instance="d", status="lost"}'
        values: "1x80"
      - series: 'chronik_agent_writable{instance="d"}'
        values: "1x80"
      # Instance a has more specific alerts for the same faults, so these fire only for instance c.
      - series: 'chronik_agent_writable{instance="a"}'
        values: "1 1 0x20 1"
      - series: 'chronik_agent_writable{instance="c"}'
        values: "1 1 0x20 1"
      - series: 'chronik_agent_health{instance="a", health="degraded"}'
        values: "0 1x80"
      - series: 'chronik_agent_health{instance="c", health="degraded"}'
        values: "0 1x80"
      - series: 'up{job="chronik-agent", instance="a"}'
        values: "1 0x80"
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples:
          - {labels: '{alertname="ChronikAgentQuorumLost"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="ChronikAgentQuorumLost"}', value: 1}
          - {labels: '{alertname="ChronikAgentWritesFailing"}', value: 1}
          - {labels: '{alertname="ChronikAgentConflict"}', value: 1}
          - {labels: '{alertname="ChronikAgentCannotRecord"}', value: 1}
          - {labels: '{alertname="ChronikAgentServerSilent"}', value: 1}
          - {labels: '{alertname="ChronikAgentDown"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="ChronikAgentVoterMissing"}', value: 1}
          - {labels: '{alertname="ChronikAgentServerSilent"}', value: 1}
          - {labels: '{alertname="ChronikAgentServerWaits"}', value: 1}
          - {labels: '{alertname="ChronikAgentProviderFails"}', value: 1}
          - {labels: '{alertname="ChronikAgentDown"}', value: 1}
          - {labels: '{alertname="ChronikAgentQuotaNearlyFull"}', value: 1}
          - {labels: '{alertname="ChronikAgentDiskNearlyFull"}', value: 1}
          - {labels: '{alertname="ChronikAgentCertificateExpiring"}', value: 1}
          - {labels: '{alertname="ChronikAgentServerUnknown"}', value: 1}
          - {labels: '{alertname="ChronikAgentDegraded"}', value: 1}
  - interval: 1m
    input_series:
      # The backup of instance b is overdue because its store is down. The data of instance c is unchanged.
      - {series: 'chronik_agent_backup_overdue{instance="a"}', values: "1x20 0x50"}
      - {series: 'chronik_agent_backup_store_up{instance="a"}', values: "1x70"}
      - {series: 'chronik_agent_backup_overdue{instance="b"}', values: "1x20 0x50"}
      - {series: 'chronik_agent_backup_store_up{instance="b"}', values: "0x20 1x50"}
      - {series: 'chronik_agent_backup_overdue{instance="c"}', values: "0x70"}
      - {series: 'chronik_agent_backup_age_seconds{instance="c"}', values: "86400+60x70"}
      - {series: 'chronik_agent_last_recovery_timestamp_seconds{instance="c"}', values: "_ 60x70"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="ChronikAgentRecentRecovery", instance="c"}', value: 1}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="ChronikAgentBackupOverdue", instance="a"}', value: 1}
          - {labels: '{alertname="ChronikAgentBackupStoreDown", instance="b"}', value: 1}
          - {labels: '{alertname="ChronikAgentRecentRecovery", instance="c"}', value: 1}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 62m
        exp_samples: []
  - interval: 1m
    input_series:
      # The backup of instance a is overdue because its store belongs to another cluster.
      - {series: 'chronik_agent_backup_conflict{instance="a"}', values: "1x20 0x5"}
      - {series: 'chronik_agent_backup_overdue{instance="a"}', values: "1x20 0x5"}
      - {series: 'chronik_agent_backup_conflict{instance="b"}', values: "0x25"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="ChronikAgentBackupConflict", instance="a"}', value: 1}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="ChronikAgentBackupConflict", instance="a"}', value: 1}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples: []
  - interval: 1m
    input_series:
      # Instance a only provides discovery. The servers of instance b have lost all data.
      - {series: 'chronik_agent_bootstrap_decision{decision="wait", instance="a"}', values: "1x20"}
      - {series: 'chronik_agent_bootstrap_reason{code="expect_not_set", instance="a"}', values: "1x20"}
      - {series: 'chronik_agent_problems{code="no_copy", instance="b"}', values: "1x20"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="ChronikAgentNoCopy", instance="b"}', value: 1}
