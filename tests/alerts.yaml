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
