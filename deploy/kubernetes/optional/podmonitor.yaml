# Requires the Prometheus operator and a secret that holds a metrics token:
#   kubectl -n shampoo create secret generic metrics --from-file=token=shampoo.token
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: serve
  namespace: shampoo
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: serve
  # The alerts and the dashboard expect job="shampoo".
  jobLabel: app.kubernetes.io/part-of
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: 15s
      authorization:
        type: Bearer
        credentials:
          name: metrics
          key: token
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: workers
  namespace: shampoo
spec:
  selector:
    matchExpressions: [{key: app.kubernetes.io/name, operator: In, values: [worker, pump]}]
  podMetricsEndpoints:
    - {port: health, path: /metrics, interval: 15s}
