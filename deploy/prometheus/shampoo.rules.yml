# Every replica reads the same queue, so its counts are taken as max over replicas; calls are added up.
groups:
  - name: shampoo
    rules:
      - alert: ShampooNotScraped
        expr: up{job="shampoo"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer the scrape"
          description: "The server is gone, or Redis is: a token cannot be checked without it, so the scrape is answered 503. Ask /livez and /readyz which."

      # For scrapes without a token, of a server with --open-metrics: only these are answered while Redis is away.
      - alert: ShampooRedisAway
        expr: max(shampoo_up) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No replica can read the queue in Redis"

      - alert: ShampooJobsWaitTooLong
        expr: max by (profile, kind) (shampoo_oldest_queued_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A {{ $labels.kind }} job of {{ $labels.profile }} stands claimable for {{ $value | humanizeDuration }}"
          description: "Too few executors, none that covers its project, or a limit of its kind: see why on its page."

      - alert: ShampooJobsExhausted
        expr: max by (profile, kind) (shampoo_jobs{status="exhausted"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} {{ $labels.kind }} jobs of {{ $labels.profile }} have no attempt left"
          description: "Nobody claims them again until an operator requeues them or ends them as failed."

      - alert: ShampooLeasesExpired
        expr: max by (profile, kind) (shampoo_jobs{status="expired"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} {{ $labels.kind }} jobs of {{ $labels.profile }} lost their holder and nobody took over"

      - alert: ShampooJobsDamaged
        expr: max by (profile) (shampoo_damaged_jobs) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} jobs of {{ $labels.profile }} were edited beyond use"

      # A counter that appears is no increase, so its first value counts too.
      - alert: ShampooInternalErrors
        expr: >-
          sum by (tool) (increase(shampoo_tool_calls_total{code="internal"}[10m])) > 0
          or
          sum by (tool) (shampoo_tool_calls_total{code="internal"}
          unless shampoo_tool_calls_total{code="internal"} offset 10m) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.tool }} met a defect; the log has more under the id that the caller was told"

      - alert: ShampooCallsUnavailable
        expr: >-
          sum(rate(shampoo_tool_calls_total{code="unavailable"}[5m]))
          / sum(rate(shampoo_tool_calls_total[5m])) > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls could not reach Redis"

      # Claims may wait on purpose, so they are left out.
      - alert: ShampooCallsSlow
        expr: >-
          histogram_quantile(0.99, sum by (le) (rate(shampoo_tool_seconds_bucket{tool!="job_claim"}[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One call of a hundred takes longer than {{ $value | humanizeDuration }}"

      - alert: ShampooAuthFailures
        expr: sum(rate(shampoo_auth_failures_total[5m])) > 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} calls a second bring a bad credential"

      - alert: ShampooRedisMemory
        expr: max(shampoo_redis_memory_used_bytes / (shampoo_redis_memory_max_bytes > 0)) > 0.85
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Redis uses {{ $value | humanizePercentage }} of its memory; when it is full, no job can be created"
