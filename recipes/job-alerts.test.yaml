# promtool test rules job-alerts.test.yaml
rule_files: [job-alerts.yaml]
evaluation_interval: 5m

tests:
  - name: a job that fails, hangs or is not called stays due
    interval: 5m
    input_series:
      - { series: 'redsync_job_due_timestamp_seconds{name="dump"}', values: "600x36" }
    alert_rule_test:
      - { eval_time: 70m, alertname: RedsyncJobLate, exp_alerts: [] }
      - eval_time: 75m
        alertname: RedsyncJobLate
        exp_alerts:
          - exp_labels: { name: dump }
            exp_annotations: { summary: "dump has been due for over an hour, and has not succeeded" }
      - { eval_time: 75m, alertname: RedsyncJobVanished, exp_alerts: [] }

  - name: one replica that has run the job is enough, but another prefix is another job
    interval: 5m
    input_series:
      - { series: 'redsync_job_due_timestamp_seconds{name="dump",prefix="staging:",instance="a"}', values: "0x36" }
      - { series: 'redsync_job_due_timestamp_seconds{name="dump",prefix="staging:",instance="b"}', values: "0+300x36" }
      - { series: 'redsync_job_due_timestamp_seconds{name="dump",prefix="prod:",instance="c"}', values: "0x36" }
    alert_rule_test:
      - eval_time: 2h
        alertname: RedsyncJobLate
        exp_alerts:
          - exp_labels: { name: dump, prefix: "prod:" }
            exp_annotations: { summary: "dump has been due for over an hour, and has not succeeded" }

  - name: a failed run is reported although its time counts as done
    interval: 5m
    input_series:
      - { series: 'redsync_job_runs_total{name="pay",outcome="failed"}', values: "0 0 0 1 1" }
      - { series: 'redsync_job_runs_total{name="pay",outcome="succeeded"}', values: "0 1 2 2 2" }
    alert_rule_test:
      - { eval_time: 10m, alertname: RedsyncJobFailed, exp_alerts: [] }
      - eval_time: 15m
        alertname: RedsyncJobFailed
        exp_alerts:
          - exp_labels: { name: pay }
            exp_annotations: { summary: "pay has failed" }

  - name: a job vanishes, although another prefix has one of that name
    interval: 5m
    input_series:
      - { series: 'redsync_job_due_timestamp_seconds{name="dump"}', values: "86400x3 stale" }
      - { series: 'redsync_job_due_timestamp_seconds{name="dump",prefix="staging:"}', values: "86400x12" }
    alert_rule_test:
      - eval_time: 40m
        alertname: RedsyncJobVanished
        exp_alerts:
          - exp_labels: { name: dump }
            exp_annotations: { summary: "nothing reports on dump" }
