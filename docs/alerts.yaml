# Alert rules for Prometheus. The thresholds are for a TTL of 10 s: adapt them to yours.
# What begins with tenure_cluster comes from `tenure serve`, everything else from services with the feature `metrics`.
# Their exporter must publish histograms as summaries: see docs/guide/observability.md.
groups:
  - name: tenure
    rules:
      - alert: TenureLocksLost
        expr: sum by (reason) (increase(tenure_losses_total{reason!="closed"}[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Holds were lost: {{ $labels.reason }}"
          description: "expired: renewals did not reach etcd in time. revoked: etcd no longer knew the lease. deleted: somebody deleted the key."
      - alert: TenureLeaseInJeopardy
        expr: increase(tenure_jeopardies_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not renew its lease for two thirds of the TTL"
          description: "If this goes on, the service loses its locks. Look at etcd's latency and at the service's CPU."
      - alert: TenureNoLease
        expr: tenure_sessions{health="lost"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has lost its lease and gets no new one"
          description: "The service can neither lock nor lead. Its log says why."
      - alert: TenureRenewalMarginSmall
        # A summary without fresh samples reports 0, for example after the session was closed.
        # Prometheus 3 stores the quantile 0 as "0.0".
        expr: min by (instance) (tenure_renewal_margin_seconds{quantile=~"0|0[.]0"} > 0) < 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} renews its lease only just in time"
          description: "A slow disk of etcd, a loaded network or a blocked runtime. See docs/troubleshooting.md."
      - alert: TenureWaitsLong
        # Candidates of an election do not count, so let a standby use `tenure elect`, not `tenure lock`.
        # While one machine runs a job, the others wait. So jobs, which all have the second metric, get 6 hours.
        expr: >-
          (tenure_cluster_oldest_wait_seconds > 600 unless tenure_cluster_jobs_overdue{name!=""})
          or tenure_cluster_oldest_wait_seconds > 6 * 3600
        labels:
          severity: warning
        annotations:
          summary: "Somebody waits for {{ $labels.name }}{{ $labels.prefix }} for more than 10 minutes"
          description: "`tenure show NAME` prints who holds it."
      - alert: TenureJobNotDone
        expr: tenure_cluster_jobs_given_up + tenure_cluster_jobs_overdue + tenure_cluster_jobs_failed > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A slot of the job {{ $labels.name }}{{ $labels.prefix }} was given up, is overdue, or has failed"
          description: "`tenure show NAME` prints the last try, its replica and its error."
      - alert: TenureNeedsAttention
        expr: tenure_cluster_findings > 0
        for: 5m
        labels:
          severity: info
        annotations:
          summary: "tenure serve lists names that need attention"
      - alert: TenureEtcdUnreachable
        expr: tenure_cluster_up == 0 or absent(tenure_cluster_up)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "tenure serve hears nothing from etcd, or does not run"
