# Tests of docs/alerts.yaml, for `promtool test rules`. scripts/check runs them. A value stands for one minute.
rule_files: [../docs/alerts.yaml]
tests:
  - name: the first lost lock of a process rings, and a closed session does not
    interval: 1m
    input_series:
      - { series: 'tenure_losses_total{kind="mutex",reason="expired"}', values: 0 0 0 1x10 }
      - { series: 'tenure_losses_total{kind="mutex",reason="closed"}', values: 0 0 0 1x10 }
    promql_expr_test:
      - { expr: &lost 'count by (reason) (ALERTS{alertname="TenureLocksLost",alertstate="firing"})', eval_time: 2m }
      - { expr: *lost, eval_time: 3m, exp_samples: [{ labels: '{reason="expired"}', value: 1 }] }
      - { expr: *lost, eval_time: 10m }

  - name: a small margin rings, and a summary without fresh samples does not
    interval: 1m
    input_series:
      - { series: 'tenure_renewal_margin_seconds{instance="well",quantile="0"}', values: 8.1x10 }
      - { series: 'tenure_renewal_margin_seconds{instance="late",quantile="0"}', values: 1.5x10 }
      - { series: 'tenure_renewal_margin_seconds{instance="closed",quantile="0"}', values: 8.1 0+0x10 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="TenureRenewalMarginSmall",alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{instance="late"}', value: 1 }]

  - name: a small margin rings as Prometheus 3 spells it, and another quantile does not count
    interval: 1m
    input_series:
      - { series: 'tenure_renewal_margin_seconds{instance="late",quantile="0.0"}', values: 1.5x10 }
      - { series: 'tenure_renewal_margin_seconds{instance="other",quantile="0.5"}', values: 1.5x10 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="TenureRenewalMarginSmall",alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{instance="late"}', value: 1 }]

  - name: a session that gets no new lease rings
    interval: 1m
    input_series:
      - { series: 'tenure_sessions{instance="back",health="lost"}', values: 0 1 0 1 }
      - { series: 'tenure_sessions{instance="away",health="lost"}', values: 0 1 1 1 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="TenureNoLease",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{instance="away"}', value: 1 }]

  - name: a job rings if a slot is given up, overdue or left failed, and not for a short delay
    interval: 1m
    input_series:
      - { series: 'tenure_cluster_jobs_given_up{name="well"}', values: 0x4 }
      - { series: 'tenure_cluster_jobs_overdue{name="well"}', values: 0 0 0 1 0 }
      - { series: 'tenure_cluster_jobs_failed{name="well"}', values: 0x4 }
      - { series: 'tenure_cluster_jobs_given_up{name="broken"}', values: 0 1x3 }
      - { series: 'tenure_cluster_jobs_overdue{name="broken"}', values: 0x4 }
      - { series: 'tenure_cluster_jobs_failed{name="broken"}', values: 0x4 }
      - { series: 'tenure_cluster_jobs_given_up{name="stopped"}', values: 0x4 }
      - { series: 'tenure_cluster_jobs_overdue{name="stopped"}', values: 0 1x3 }
      - { series: 'tenure_cluster_jobs_failed{name="stopped"}', values: 0x4 }
      - { series: 'tenure_cluster_jobs_given_up{name="cron"}', values: 0x4 }
      - { series: 'tenure_cluster_jobs_overdue{name="cron"}', values: 0x4 }
      - { series: 'tenure_cluster_jobs_failed{name="cron"}', values: 0 1x3 }
    promql_expr_test:
      - expr: count by (name) (ALERTS{alertname="TenureJobNotDone",alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{name="broken"}', value: 1 }
          - { labels: '{name="stopped"}', value: 1 }
          - { labels: '{name="cron"}', value: 1 }

  - name: a long wait rings for a lock, and for a job only if its run hangs
    interval: 1m
    input_series:
      - { series: 'tenure_cluster_oldest_wait_seconds{name="election"}', values: 0x2 }
      - { series: 'tenure_cluster_oldest_wait_seconds{name="lock"}', values: 700x2 }
      - { series: 'tenure_cluster_oldest_wait_seconds{name="report"}', values: 3600x2 }
      - { series: 'tenure_cluster_jobs_overdue{name="report"}', values: 0x2 }
      - { series: 'tenure_cluster_oldest_wait_seconds{name="hanging"}', values: 30000x2 }
      - { series: 'tenure_cluster_jobs_overdue{name="hanging"}', values: 0x2 }
      - { series: 'tenure_cluster_oldest_wait_seconds{prefix="mixed/"}', values: 700x2 }
      - { series: 'tenure_cluster_jobs_overdue{prefix="mixed/"}', values: 0x2 }
    promql_expr_test:
      - expr: count by (name, prefix) (ALERTS{alertname="TenureWaitsLong",alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{name="lock"}', value: 1 }
          - { labels: '{name="hanging"}', value: 1 }
          - { labels: '{prefix="mixed/"}', value: 1 }

  - name: the expression of docs/guide/observability.md finds an election without a leader, also without a series
    interval: 1m
    input_series:
      - { series: 'tenure_leading{instance="a",name="scheduler"}', values: 1 0 0 stale }
      - { series: 'tenure_leading{instance="b",name="scheduler"}', values: 0 0 1 stale }
      - { series: 'tenure_leading{instance="c",name="other"}', values: 1x3 }
    promql_expr_test:
      - { expr: &leaderless '(sum(tenure_leading{name="scheduler"}) or vector(0)) == 0', eval_time: 0m }
      - { expr: *leaderless, eval_time: 1m, exp_samples: [{ labels: '{}', value: 0 }] }
      - { expr: *leaderless, eval_time: 2m }
      - { expr: *leaderless, eval_time: 3m, exp_samples: [{ labels: '{}', value: 0 }] }
