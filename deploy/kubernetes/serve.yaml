# The HTTP API, MCP and dashboard. Terminate TLS in an Ingress or load balancer in front of the Service.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: serve
  labels: {app.kubernetes.io/name: serve, app.kubernetes.io/part-of: shampoo}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: serve}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app.kubernetes.io/name: serve, app.kubernetes.io/part-of: shampoo}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Longer than preStop and --grace-seconds together.
      terminationGracePeriodSeconds: 45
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
          labelSelector: {matchLabels: {app.kubernetes.io/name: serve}}
      containers:
        - name: serve
          image: shampoo_queue
          # Set --trusted-proxy to the network of the ingress controller's pods.
          args: [serve, --host, 0.0.0.0, --trusted-proxy, 10.0.0.0/8, --grace-seconds, "20", --allow-host, queue.example.org]
          ports:
            - {name: http, containerPort: 8080}
          env:
            - name: SHAMPOO_URL
              valueFrom: {secretKeyRef: {name: shampoo, key: url}}
            - {name: SHAMPOO_PROFILE, value: default}
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 1
            failureThreshold: 60
          # Liveness ignores Redis, because restarting this pod would not fix an outage.
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 3
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 4
            failureThreshold: 2
          lifecycle:
            # Delay SIGTERM until the pod has been removed from the Service.
            preStop: {sleep: {seconds: 5}}
          resources:
            requests: {cpu: 250m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
---
apiVersion: v1
kind: Service
metadata:
  name: serve
spec:
  selector: {app.kubernetes.io/name: serve}
  ports:
    - {name: http, port: 8080, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: serve
spec:
  minAvailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: serve}
