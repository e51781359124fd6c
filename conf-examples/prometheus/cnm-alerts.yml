# Alert rules for the metrics of overlay-agent. See docs/monitoring.md.
groups:
  - name: cnm
    rules:
      - alert: CnmAgentDown
        expr: up{job="cnm"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "overlay-agent at {{ $labels.instance }} does not answer"
      - alert: CnmHostUnreachable
        expr: min by (host) (overlay_agent_host_alive) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Some hosts get no heartbeats from {{ $labels.host }}"
      - alert: CnmServiceDown
        expr: overlay_agent_service_ready_replicas == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no ready replica of {{ $labels.service }} in {{ $labels.network }}"
      - alert: CnmServiceDegraded
        expr: 0 < overlay_agent_service_ready_replicas < overlay_agent_service_replicas
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A replica of {{ $labels.service }} in {{ $labels.network }} is not ready"
      - alert: CnmProblems
        expr: overlay_agent_problems > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "cnm overlay shows a problem at {{ $labels.instance }}"
      - alert: CnmConnectionsRefused
        expr: increase(overlay_agent_refused_packets_total{list="allowTo"}[10m]) > 0
        labels: {severity: info}
        annotations:
          summary: "allowTo of {{ $labels.network }} has refused connections at {{ $labels.instance }}"
      - alert: CnmRepairs
        expr: increase(overlay_agent_repairs_total[10m]) > 0
        labels: {severity: info}
        annotations:
          summary: "Another program has damaged container networks at {{ $labels.instance }}"
      - alert: CnmFewAddresses
        expr: overlay_agent_free_addresses < 16
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value }} free addresses in {{ $labels.network }}"
      - alert: CnmKeysDiffer
        expr: count(count by (fingerprint) (overlay_agent_key)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The hosts send with different keys, so a key rotation is not finished"
