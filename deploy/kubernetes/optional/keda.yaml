# As many workers as the queue needs; for a cluster with KEDA. It owns the number of replicas from then on: take
# `replicas` out of worker.yaml. The address of Prometheus is an example.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: worker
  namespace: shampoo
spec:
  scaleTargetRef:
    name: worker
  minReplicaCount: 1
  maxReplicaCount: 20
  pollingInterval: 15
  # The queue must be empty for so long before the last workers go.
  cooldownPeriod: 300
  # When Prometheus cannot be asked, as many as usual.
  fallback:
    failureThreshold: 4
    replicas: 2
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus.monitoring.svc:9090
        # Every replica of the server tells the same of the queue: the largest. What runs counts, or those who run it
        # would be taken away.
        # A kind without jobs has no series, which is zero where the profile could be read, and no answer elsewhere.
        query: >-
          sum(max by (profile, kind, status) (shampoo_jobs{profile="default", kind="count-primes",
          status=~"queued|claimed|expired"}))
          or 0 * max(shampoo_damaged_jobs{profile="default"})
        # Jobs for each worker.
        threshold: "10"
        # No answer is no zero.
        ignoreNullValues: "false"
