# Alerts for Prometheus. Add this file to `rule_files`.
# The first group covers all sites, and needs only the job of `proconsul mesh scrape-config -findings`.
# Its alerts leave out the consequences of a fault (`follows_from`), except for services that are down.
# The second group is for the servers that you also scrape at /v1/agent/metrics?format=prometheus.
# Names of gauges have the host's name after "consul_" unless `disable_hostname` is set: the rules take both.
# tests/e2e/test_alerts.py holds them against a healthy and a broken federation.
groups:
  - name: proconsul-sites
    rules:
      - alert: ConsulServiceDown
        expr: max by (site, service) (proconsul_finding{cause=~"service-down|service-missing"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Calls to {{ $labels.service }} in {{ $labels.site }} find no healthy instance"
          action: "Run `proconsul federation status {{ $labels.site }}`. It names the machine and the remedy."

      - alert: ConsulSiteSilent
        expr: >-
          max by (site) (
            proconsul_finding{follows_from="", severity="critical", cause!~"service-down|service-missing"}
              and on (site) proconsul_site_up == 0
            or proconsul_finding{follows_from="", cause="site-silent"}
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} does not report, so its health is unknown"
          action: "Run `proconsul federation status {{ $labels.site }}`. It names the likely cause."

      - alert: ConsulSiteFault
        expr: >-
          max by (site, cause) (
            proconsul_finding{follows_from="", severity=~"critical|unknown", cause!~"service-down|service-missing|site-silent"}
              unless (proconsul_finding{severity="critical"} and on (site) proconsul_site_up == 0)
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} has the fault {{ $labels.cause }}"
          action: "Run `proconsul federation status {{ $labels.site }}`. It has the reason and the remedy."

      - alert: ConsulSiteWarning
        expr: max by (site, cause, service) (proconsul_finding{follows_from="", severity="warning"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} has the warning {{ $labels.cause }} {{ $labels.service }}"
          action: "Run `proconsul federation status {{ $labels.site }}`. It has the reason and the remedy."

      - alert: ConsulFindingsMissing
        expr: max by (job) (up{job="proconsul-findings"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus gets no findings, so the health of all sites is unknown"
          action: "Run `proconsul status` on the agent that it scrapes, and check the job's token."

  - name: proconsul
    rules:
      - alert: ConsulReplicationFails
        # Only the leader replicates. A former leader keeps its last values.
        expr: >-
          label_replace(
            {__name__=~"consul_(.+_)?(federation_replication|leader_replication.*(token|policy|role|entry|intention|root))_status"},
            "replication", "$1", "__name__", "consul_(?:.+_)?((?:federation|leader)_replication.*)_status"
          ) == 0
          and on (instance) {__name__=~"consul_(.+_)?server_isLeader"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot copy {{ $labels.replication }} from the primary datacenter"
          action: "Run `proconsul federation status` on that server. It names the cause and the remedy."

      - alert: ConsulServerUnhealthy
        expr: >-
          {__name__=~"consul_(.+_)?autopilot_healthy"} == 0 and on (instance) {__name__=~"consul_(.+_)?server_isLeader"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The datacenter of {{ $labels.instance }} has an unhealthy server"
          action: "/v1/operator/autopilot/health says which one, and why."

      - alert: ConsulStateDiffers
        expr: '{__name__=~"consul_(.+_)?server_integrity_alerts"} > 0'
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found replicas that differ, or a damaged snapshot"
          action: "Run `proconsul federation status`, and follow docs/how-to/runbooks/replicas-differ.md."

      - alert: ConsulNoLeader
        expr: increase(consul_raft_state_candidate[2m]) > 4
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} calls elections that nobody wins"
          action: "Look whether a majority of the datacenter's servers runs and can be reached."

      - alert: ConsulServerAwaited
        expr: '{__name__=~"consul_(.+_)?raft_waiting"} == 1'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost its state, and waits for a server that has the latest writes"
          action: "`proconsul federation status` names that server. See runbooks/lost-quorum.md."

      - alert: ConsulHistoriesDiffer
        expr: '{__name__=~"consul_(.+_)?raft_other_histories"} > 0'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees a server of another cluster or generation"
          action: "Run `proconsul federation status` on that server. It names the other one."

      - alert: ConsulDataSetAside
        expr: '{__name__=~"consul_(.+_)?raft_set_aside"} > 0'
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps data that may have writes which the datacenter lacks"
          action: "Review and delete raft.set-aside-* in its data directory. See runbooks/damaged-data.md."

      - alert: ConsulLeaderChangesOften
        expr: increase(consul_raft_state_leader[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was elected again and again"
          action: "Look for slow disks, an overloaded machine, or a bad network between the servers."

      - alert: ConsulFollowersSlow
        expr: >-
          rate(consul_raft_leader_lastContact_sum[5m]) / rate(consul_raft_leader_lastContact_count[5m])
          > 200
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} hears its followers after {{ $value | humanize }} ms only"
          action: "Above 200 ms servers count as unhealthy. Look at the network and the load of the servers."

      - alert: ConsulGatewayUnreachable
        # The absence of an often-offline datacenter is no fault.
        expr: >-
          rate(consul_federation_gateway_dial_failed[5m]) > 0.1
          unless on (instance, datacenter)
          max_over_time({__name__=~"consul_(.+_)?federation_offline"}[5m]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.datacenter }} through gateway {{ $labels.gateway }}"
          action: "Run `proconsul federation status` on that server."

      - alert: ConsulDetour
        # Calls work, but they depend on a relay. A spoke's first relay does not count.
        expr: '{__name__=~"consul_(.+_)?federation_detour"} > 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reaches {{ $labels.datacenter }} only by a detour"
          action: "Run `proconsul federation status` on that server. It names the broken link."

      - alert: ConsulPeeringDown
        # Only the leader reports it. It also fires for a token that has not been used.
        expr: '{__name__=~"consul_(.+_)?peering_healthy"} == 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no stream to the peer {{ $labels.peer_name }}"
          action: "Run `proconsul federation status` on that server. It names the cause and the remedy."

      - alert: ConsulGossipReconnects
        expr: rate(consul_federation_packet_conn_opened[10m]) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} opens connections for gossip again and again"
          action: "Something between the datacenters ends connections that are in use."

      - alert: ConsulConnectionsRefused
        expr: >-
          increase(consul_rpc_unauthorized[5m]) > 0
          or increase(consul_rpc_conn_limit_exceeded[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections at its RPC port"
          action: "The log says whose, and whether for their certificate or for their number."

      - alert: ConsulSnapshotTooOld
        # If none has ever succeeded, the age counts from 1970. Followers report it too, so no leader is needed.
        expr: >-
          {__name__=~"consul_(.+_)?snapshot_scheduled_age"}
          > 2 * ({__name__=~"consul_(.+_)?snapshot_scheduled_interval"} > 0) + 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The datacenter of {{ $labels.instance }} has no good snapshot from the last two intervals"
          action: "Run `proconsul snapshot status` on that server. It names the cause and the remedy."

      - alert: ConsulSnapshotsFail
        expr: >-
          {__name__=~"consul_(.+_)?snapshot_scheduled_failures"} > 0
          and on (instance) {__name__=~"consul_(.+_)?server_isLeader"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot save snapshots, or cannot delete old ones"
          action: "Run `proconsul snapshot status` on that server. It names the cause and the remedy."

      - alert: ConsulAuditLogFails
        expr: '{__name__=~"consul_(.+_)?audit_failing"} > 0'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log {{ $labels.sink }}"
          action: "Free or repair the disk. Do not restart the agent before, because the events wait in its memory."

      - alert: ConsulAuditEventsLost
        expr: increase(consul_audit_lost[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost events of its audit log {{ $labels.sink }}"
          action: "The disk is full, hangs or is too slow. The logs of other servers may have the missing events."

      - alert: ConsulPublicCertificateNotRenewed
        # A certificate of 90 days is due when 30 are left. Without `instance`, the alert survives a change of leader.
        expr: max by (name) ({__name__=~"consul_(.+_)?acme_certificate_due"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The CA has not issued or renewed the certificate {{ $labels.name }}"
          action: "Run `proconsul config read -kind acme-certificate -name {{ $labels.name }}`. Its LastError has the remedy."

      - alert: ConsulPublicCertificateEndsSoon
        expr: >-
          min by (name) ({__name__=~"consul_(.+_)?acme_certificate_expiry"}) < 7 * 86400
          and on (name) {__name__=~"consul_(.+_)?acme_certificate_due"} == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The certificate {{ $labels.name }} was not renewed, and ends in {{ $value | humanizeDuration }}"
          action: "Run `proconsul config read -kind acme-certificate -name {{ $labels.name }}`. Its LastError has the remedy."

      - alert: ConsulCertificateEndsSoon
        # Of servers only: clients with `auto_encrypt` have certificates for three days, and renew them by themselves.
        expr: >-
          min by (instance) (
            {__name__=~"consul_(.+_)?agent_tls_cert_expiry|consul_(.+_)?mesh_active_root_ca_expiry|consul_(.+_)?mesh_active_signing_ca_expiry"}
          ) < 14 * 86400
          and on (instance) {__name__=~"consul_(.+_)?server_isLeader"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate that {{ $labels.instance }} uses ends in {{ $value | humanizeDuration }}"
          action: "Run `proconsul federation status` on that server. It names the certificate, and says how to renew it."
