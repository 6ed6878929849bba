# HTTP delivery. Two replicas keep it running during a restart.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pump
  labels: {app.kubernetes.io/name: pump, app.kubernetes.io/part-of: shampoo}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: pump}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pump, app.kubernetes.io/part-of: shampoo}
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
          labelSelector: {matchLabels: {app.kubernetes.io/name: pump}}
      containers:
        - name: pump
          image: shampoo_queue
          args: [pump, --as, pump-1, --secrets, /run/secrets/pump/pump-secrets.json, --grace-seconds, "30",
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
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: secrets, mountPath: /run/secrets/pump, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: secrets
          secret:
            secretName: shampoo
            defaultMode: 288
            items: [{key: pump-secrets.json, path: pump-secrets.json}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pump
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: pump}
