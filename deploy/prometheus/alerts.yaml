# Alert rules for Prometheus. Each says what to type; `alerts_test.yaml` shows when each fires: promtool test rules alerts_test.yaml
groups:
  - name: chronik-agent
    rules:
      - alert: ChronikAgentQuorumLost
        expr: chronik_agent_quorum_status{status="lost"} == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Too few voters are alive for a quorum, as {{ $labels.instance }} sees it"
          description: "`chronik-agent quorum` names those that are missing. Start them; if they are lost for good: `chronik-agent voters recover`."
      - alert: ChronikAgentConflict
        expr: chronik_agent_conflict == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Two clusters, or two agents with one id, claim to be that of {{ $labels.instance }}"
          description: "`chronik-agent bootstrap` names who claims what, and the command that ends it."
      - alert: ChronikAgentCannotRecord
        expr: chronik_agent_bootstrap_reason{code="fault"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its state directory, and votes nothing"
          description: "Make room, or repair the disk; the agent then goes on by itself. `chronik-agent bootstrap` has the error."
      - alert: ChronikAgentVoterMissing
        expr: chronik_agent_voters_alive < chronik_agent_voters and on(instance) chronik_agent_established == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} voters are alive, fewer than there are, as {{ $labels.instance }} sees it"
          description: "`chronik-agent quorum` names the missing. If its disk is lost: `chronik-agent voters replace NODE`."
      - alert: ChronikAgentServerSilent
        expr: chronik_agent_server_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The server beside {{ $labels.instance }} does not answer"
          description: "`chronik-agent self` says what was asked and what came back."
      - alert: ChronikAgentServerUnknown
        expr: chronik_agent_server_troubles > 0 unless chronik_agent_server_up
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent on {{ $labels.instance }} cannot check its server"
          description: "Authentication or TLS probably failed. `chronik-agent voters` prints the error and the fix."
      - alert: ChronikAgentServerWaits
        expr: chronik_agent_bootstrap_decision{decision="wait"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The server beside {{ $labels.instance }} has waited for ten minutes to be started"
          description: "`chronik-agent bootstrap` says for what, and what to do."
      - alert: ChronikAgentProviderFails
        expr: chronik_agent_provider_failures > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "provider={{ $labels.provider }} of {{ $labels.instance }} finds nobody"
          description: "`chronik-agent discovery` says whose fault it is. Members that know each other are not affected."
      - alert: ChronikAgentDown
        expr: up{job="chronik-agent"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The agent at {{ $labels.instance }} does not answer"
          description: "Its server runs on, and is not started anew without it: `systemctl status chronik-agent`."
