# Set your own image and worker module.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
  labels: {app.kubernetes.io/name: worker, app.kubernetes.io/part-of: shampoo}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: worker}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app.kubernetes.io/name: worker, app.kubernetes.io/part-of: shampoo}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Allow for --grace-seconds, plus time to release unfinished jobs.
      terminationGracePeriodSeconds: 75
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: worker}}
      containers:
        - name: worker
          image: shampoo_queue
          args: [work, "examples.count_primes:app", --as, worker-1, --grace-seconds, "30",
                 --log-format, json, --health-host, 0.0.0.0, --health-port, "8080"]
          ports:
            - {name: health, containerPort: 8080}
          env:
            - name: SHAMPOO_URL
              valueFrom: {secretKeyRef: {name: shampoo, key: url}}
            - {name: SHAMPOO_PROFILE, value: default}
          startupProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 1
            failureThreshold: 120
          # Liveness ignores Redis, because restarting this pod would not fix an outage.
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 20
            timeoutSeconds: 10
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 5
            timeoutSeconds: 4
          resources:
            requests: {cpu: 500m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: worker
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: worker}
