# promtool test rules shampoo.rules.test.yml
rule_files:
  - shampoo.rules.yml

evaluation_interval: 1m

tests:
  - name: a healthy queue raises no alert
    interval: 1m
    input_series:
      - { series: 'up{job="shampoo", instance="a"}', values: "1x20" }
      - { series: 'shampoo_up{instance="a"}', values: "1x20" }
      - { series: 'shampoo_oldest_queued_seconds{profile="p", kind="k", instance="a"}', values: "2x20" }
      - { series: 'shampoo_jobs{profile="p", kind="k", status="queued", instance="a"}', values: "900x20" }
      - { series: 'shampoo_jobs{profile="p", kind="k", status="expired", instance="a"}', values: "0 1 0x18" }
      - { series: 'shampoo_jobs{profile="p", kind="k", status="exhausted", instance="a"}', values: "0x20" }
      - { series: 'shampoo_damaged_jobs{profile="p", instance="a"}', values: "0x20" }
      - { series: 'shampoo_tool_calls_total{tool="job_claim", interface="http", code="ok", instance="a"}', values: "0+600x20" }
      - { series: 'shampoo_tool_calls_total{tool="job_claim", interface="http", code="unavailable", instance="a"}', values: "0+6x20" }
      - { series: 'shampoo_tool_seconds_bucket{tool="job_complete", interface="http", le="0.005"}', values: "0+600x20" }
      - { series: 'shampoo_tool_seconds_bucket{tool="job_complete", interface="http", le="+Inf"}', values: "0+600x20" }
      - { series: 'shampoo_auth_failures_total{instance="a"}', values: "0+1x20" }
      - { series: 'shampoo_redis_memory_used_bytes{instance="a"}', values: "99x20" }
      - { series: 'shampoo_redis_memory_max_bytes{instance="a"}', values: "0x20" }
    alert_rule_test:
      - { eval_time: 20m, alertname: ShampooNotScraped }
      - { eval_time: 20m, alertname: ShampooRedisUnreachable }
      - { eval_time: 20m, alertname: ShampooJobsWaitTooLong }
      - { eval_time: 20m, alertname: ShampooKindUnserved }
      - { eval_time: 20m, alertname: ShampooJobsExhausted }
      - { eval_time: 20m, alertname: ShampooLeasesExpired }
      - { eval_time: 20m, alertname: ShampooJobsDamaged }
      - { eval_time: 20m, alertname: ShampooInternalErrors }
      - { eval_time: 20m, alertname: ShampooCallsUnavailable }
      - { eval_time: 20m, alertname: ShampooCallsSlow }
      - { eval_time: 20m, alertname: ShampooAuthFailures }
      - { eval_time: 20m, alertname: ShampooRedisMemory }

  - name: the failure rate counts retries, and counts them once with two replicas
    interval: 1m
    input_series:
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="k", outcome="completed", instance="a"}', values: "0+60x20" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="k", outcome="failed", instance="a"}', values: "0+5x20" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="k", outcome="released", instance="a"}', values: "0+15x20" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="k", outcome="released", instance="b"}', values: "0+15x20" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="healthy", outcome="completed", instance="a"}', values: "0+60x20" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="healthy", outcome="failed", instance="a"}', values: "0+1x20" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="healthy", outcome="cancelled", instance="a"}', values: "0+60x20" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="rare", outcome="failed", instance="a"}', values: "0x14 1x5" }
    alert_rule_test:
      - { eval_time: 4m, alertname: ShampooJobsFailing }
      - eval_time: 20m
        alertname: ShampooJobsFailing
        exp_alerts:
          - exp_labels: { severity: warning, profile: p, kind: k }
            exp_annotations:
              summary: "25% of k attempts in p fail"

  - name: a batch that fails at once fires, but single and steady failures do not
    interval: 1m
    input_series:
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="batch", outcome="completed"}', values: "9x40" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="batch", outcome="failed"}', values: "0x20 1000x19" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="new", outcome="completed"}', values: "_x21 0x19" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="new", outcome="failed"}', values: "_x21 1000x19" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="busy-batch", outcome="completed"}', values: "0+60000x40" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="busy-batch", outcome="failed"}', values: "0+60x20 5260+60x19" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="single", outcome="completed"}', values: "9x40" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="single", outcome="failed"}', values: "0x20 1x19" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="busy", outcome="completed"}', values: "0+60000x40" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="busy", outcome="failed"}', values: "0+60x40" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="morning", outcome="completed"}', values: "0x20 0+60000x19" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="morning", outcome="failed"}', values: "0x20 0+60x19" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="steady", outcome="completed"}', values: "0+6000x40" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="steady", outcome="failed"}', values: "0+120x40" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="trickle", outcome="completed"}', values: "0+300x40" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="trickle", outcome="failed"}', values: "0+1x18 23+5x4 46+3x16" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="unscraped", outcome="completed"}', values: "9x5 _x15 9x19" }
      - { series: 'shampoo_job_outcomes_total{profile="p", kind="unscraped", outcome="failed"}', values: "500x5 _x15 500x19" }
    alert_rule_test:
      - { eval_time: 20m, alertname: ShampooManyJobsFailed }
      - eval_time: 23m
        alertname: ShampooManyJobsFailed
        exp_alerts:
          - exp_labels: { severity: warning, profile: p, kind: batch }
            exp_annotations:
              summary: "Many batch jobs in p have just failed for good"
              description: "Pause the kind, and run `shampoo failures`. Retry the jobs before retention deletes them."
          - exp_labels: { severity: warning, profile: p, kind: new }
            exp_annotations:
              summary: "Many new jobs in p have just failed for good"
              description: "Pause the kind, and run `shampoo failures`. Retry the jobs before retention deletes them."
          - exp_labels: { severity: warning, profile: p, kind: busy-batch }
            exp_annotations:
              summary: "Many busy-batch jobs in p have just failed for good"
              description: "Pause the kind, and run `shampoo failures`. Retry the jobs before retention deletes them."
      - { eval_time: 30m, alertname: ShampooManyJobsFailed }

  - name: token scrapes fail during a Redis outage
    interval: 1m
    input_series:
      - { series: 'up{job="shampoo", instance="a"}', values: "1x5 0x15" }
      - { series: 'shampoo_up{instance="a"}', values: "1x5 _x15" }
    alert_rule_test:
      - { eval_time: 7m, alertname: ShampooNotScraped }
      - eval_time: 9m
        alertname: ShampooNotScraped
        exp_alerts:
          - exp_labels: { severity: critical, job: shampoo, instance: a }
            exp_annotations:
              summary: "a cannot be scraped"
              description: "The server is down, or it cannot reach Redis to check the token. Check /livez and /readyz."
      - { eval_time: 20m, alertname: ShampooRedisUnreachable }

  - name: with open metrics, a replica fails and then Redis does
    interval: 1m
    input_series:
      - { series: 'up{job="shampoo", instance="a"}', values: "1x20" }
      - { series: 'up{job="shampoo", instance="b"}', values: "1 0x19" }
      - { series: 'shampoo_up{instance="a"}', values: "1x10 0x10" }
    alert_rule_test:
      - eval_time: 5m
        alertname: ShampooNotScraped
        exp_alerts:
          - exp_labels: { severity: critical, job: shampoo, instance: b }
            exp_annotations:
              summary: "b cannot be scraped"
              description: "The server is down, or it cannot reach Redis to check the token. Check /livez and /readyz."
      - { eval_time: 10m, alertname: ShampooRedisUnreachable }
      - eval_time: 14m
        alertname: ShampooRedisUnreachable
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "No replica can read the queue in Redis" }

  - name: job alerts fire once even when two replicas report them
    interval: 1m
    input_series:
      - { series: 'shampoo_oldest_queued_seconds{profile="p", kind="k", instance="a"}', values: "0+60x30" }
      - { series: 'shampoo_oldest_queued_seconds{profile="p", kind="k", instance="b"}', values: "0+60x30" }
      - { series: 'shampoo_jobs{profile="p", kind="k", status="exhausted", instance="a"}', values: "0x5 3x25" }
      - { series: 'shampoo_jobs{profile="p", kind="k", status="exhausted", instance="b"}', values: "0x5 3x25" }
      - { series: 'shampoo_jobs{profile="p", kind="k", status="expired", instance="a"}', values: "2x30" }
      - { series: 'shampoo_damaged_jobs{profile="p", instance="a"}', values: "1x30" }
    alert_rule_test:
      - { eval_time: 10m, alertname: ShampooJobsWaitTooLong }
      - eval_time: 20m
        alertname: ShampooJobsWaitTooLong
        exp_alerts:
          - exp_labels: { severity: warning, profile: p, kind: k }
            exp_annotations:
              summary: "A k job in p has been waiting for 20m 0s"
              description: "Check worker capacity, project grants and concurrency limits. Run `shampoo explain JOB` for details."
      - eval_time: 20m
        alertname: ShampooJobsExhausted
        exp_alerts:
          - exp_labels: { severity: warning, profile: p, kind: k }
            exp_annotations:
              summary: "3 k jobs in p have no attempts left"
              description: "An operator must retry or cancel them."
      - eval_time: 20m
        alertname: ShampooLeasesExpired
        exp_alerts:
          - exp_labels: { severity: warning, profile: p, kind: k }
            exp_annotations: { summary: "2 k jobs in p have expired leases and were not reclaimed" }
      - eval_time: 20m
        alertname: ShampooJobsDamaged
        exp_alerts:
          - exp_labels: { severity: warning, profile: p }
            exp_annotations: { summary: "1 jobs in p have corrupt records" }

  - name: call errors, high latency and authentication failures
    interval: 1m
    input_series:
      - { series: 'shampoo_tool_calls_total{tool="job_claim", interface="http", code="ok", instance="a"}', values: "0+90x30" }
      - { series: 'shampoo_tool_calls_total{tool="job_claim", interface="http", code="unavailable", instance="a"}', values: "0+10x30" }
      - { series: 'shampoo_tool_calls_total{tool="job_create", interface="mcp", code="internal", instance="a"}', values: "_x25 1x5" }
      - { series: 'shampoo_tool_seconds_bucket{tool="job_complete", interface="http", le="0.5"}', values: "0+90x30" }
      - { series: 'shampoo_tool_seconds_bucket{tool="job_complete", interface="http", le="1"}', values: "0+100x30" }
      - { series: 'shampoo_tool_seconds_bucket{tool="job_complete", interface="http", le="+Inf"}', values: "0+100x30" }
      - { series: 'shampoo_tool_seconds_bucket{tool="job_claim", interface="http", le="0.5"}', values: "0x30" }
      - { series: 'shampoo_tool_seconds_bucket{tool="job_claim", interface="http", le="+Inf"}', values: "0+900x30" }
      - { series: 'shampoo_auth_failures_total{instance="a"}', values: "0+60x30" }
    alert_rule_test:
      - { eval_time: 20m, alertname: ShampooInternalErrors }
      - eval_time: 27m
        alertname: ShampooInternalErrors
        exp_alerts:
          - exp_labels: { severity: critical, tool: job_create }
            exp_annotations:
              summary: "job_create returned an internal error; search the server log for the error ID"
      - eval_time: 20m
        alertname: ShampooCallsUnavailable
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "10% of calls could not reach Redis" }
      - eval_time: 20m
        alertname: ShampooCallsSlow
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "p99 call latency is 950ms" }
      - eval_time: 20m
        alertname: ShampooAuthFailures
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "1 authentication failures per second" }

  - name: Redis fills up
    interval: 1m
    input_series:
      - { series: 'shampoo_redis_memory_used_bytes{instance="a"}', values: "90x20" }
      - { series: 'shampoo_redis_memory_max_bytes{instance="a"}', values: "100x20" }
    alert_rule_test:
      - eval_time: 10m
        alertname: ShampooRedisMemory
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "Redis uses 90% of maxmemory; job creation fails at the limit"

  - name: Deletion stops
    interval: 1m
    input_series:
      - { series: 'shampoo_retention_over_limits{profile="over", instance="a"}', values: "1x20" }
      - { series: 'shampoo_retention_failing{profile="over", instance="a"}', values: "0x20" }
      - { series: 'shampoo_retention_over_limits{profile="failing", instance="a"}', values: "0x20" }
      - { series: 'shampoo_retention_failing{profile="failing", instance="a"}', values: "1x20" }
      - { series: 'shampoo_retention_over_limits{profile="caught-up", instance="a"}', values: "1x10 0x9" }
      - { series: 'shampoo_retention_failing{profile="caught-up", instance="a"}', values: "0x20" }
    alert_rule_test:
      - { eval_time: 10m, alertname: ShampooRetentionBehind }
      - eval_time: 20m
        alertname: ShampooRetentionBehind
        exp_alerts:
          - exp_labels: { severity: warning, profile: over }
            exp_annotations:
              summary: "over is over its retention limits or cannot delete, so Redis may fill up"
              description: "Run `shampoo status` for the limit and the error, then `shampoo prune`."
          - exp_labels: { severity: warning, profile: failing }
            exp_annotations:
              summary: "failing is over its retention limits or cannot delete, so Redis may fill up"
              description: "Run `shampoo status` for the limit and the error, then `shampoo prune`."

  - name: an unserved kind alerts once for all replicas, and a restart of the workers or a burst worker does not
    interval: 1m
    input_series:
      - { series: 'shampoo_unserved_jobs{profile="p", kind="email", instance="a"}', values: "7x10 stale" }
      - { series: 'shampoo_unserved_jobs{profile="p", kind="email", instance="b"}', values: "7x10 stale" }
      - { series: 'shampoo_unserved_jobs{profile="p", kind="restarted", instance="a"}', values: "_x4 3 3 3 stale" }
      - { series: 'shampoo_oldest_queued_seconds{profile="p", kind="email", instance="a"}', values: "0+60x10" }
      - { series: 'shampoo_unserved_jobs{profile="p", kind="burst", instance="a"}', values: "2x12" }
      - { series: 'shampoo_oldest_queued_seconds{profile="p", kind="burst", instance="a"}', values: "9 69 5 65 8 68 4 64 9 69 3 63 7" }
    alert_rule_test:
      - { eval_time: 4m, alertname: ShampooKindUnserved }
      - eval_time: 10m
        alertname: ShampooKindUnserved
        exp_alerts:
          - exp_labels: { severity: warning, profile: p, kind: email }
            exp_annotations:
              summary: "No worker serves 7 email jobs in p"
              description: "Start a worker, or check the workers' kinds, projects and grants. `shampoo status` names the project."
      - { eval_time: 12m, alertname: ShampooKindUnserved }

  - name: rejected work alerts once for all replicas, and a short pause does not
    interval: 1m
    input_series:
      - { series: 'shampoo_rejects_new_work{profile="p", cause="disk", instance="a"}', values: "1x10" }
      - { series: 'shampoo_rejects_new_work{profile="p", cause="disk", instance="b"}', values: "1x10" }
      - { series: 'shampoo_rejects_new_work{profile="q", cause="paused", instance="a"}', values: "0x3 1 1 1 0x3" }
    alert_rule_test:
      - { eval_time: 4m, alertname: ShampooRejectsNewWork }
      - eval_time: 6m
        alertname: ShampooRejectsNewWork
        exp_alerts:
          - exp_labels: { severity: critical, profile: p, cause: disk }
            exp_annotations:
              summary: "p rejects new work (cause: disk)"
              description: "Run `shampoo status` for the remedy."
