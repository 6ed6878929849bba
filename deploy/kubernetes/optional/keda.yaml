# Scales workers by queue depth with KEDA. Remove `replicas` from worker.yaml and set your Prometheus address.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: worker
  namespace: shampoo
spec:
  scaleTargetRef:
    name: worker
  # Keep 1 if your code declares cron jobs: only workers fire those, so with no worker left they do not fire.
  minReplicaCount: 1
  maxReplicaCount: 20
  pollingInterval: 15
  # With minReplicaCount 0, the seconds the queue must stay empty before the last worker stops.
  cooldownPeriod: 300
  # Replica count while Prometheus is unreachable.
  fallback:
    failureThreshold: 4
    replicas: 2
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus.monitoring.svc:9090
        # All servers report the same counts, so take the maximum. Count claimed jobs to keep busy workers running.
        # A kind without jobs has no series: treat that as zero only if the profile was scraped.
        # A kind also reads as zero while 20 other kinds of the profile have more unfinished jobs.
        query: >-
          sum(max by (profile, kind, status) (shampoo_jobs{profile="default", kind="count-primes",
          status=~"queued|claimed|expired"}))
          or 0 * max(shampoo_damaged_jobs{profile="default"})
        # Target jobs per worker.
        threshold: "10"
        # Missing data must not look like an empty queue.
        ignoreNullValues: "false"
