apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  replicas: 2
  # An old worker stops only when a new one can handle records.
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels:
      app.kubernetes.io/name: worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: worker
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # After SIGTERM, calls have 30 s to finish. Then the lifespan closes.
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 7450
        runAsGroup: 7450
        fsGroup: 7450
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          image: worker
          command: [holdfast, run, --health, ":8080"]
          args: ["app:bus"]
          env:
            - { name: HOLDFAST_ENDPOINTS, value: "holdfast:7450,holdfast-brokers:7450" }
          ports:
            - { name: health, containerPort: 8080 }
          # /healthz needs no broker, so an outage restarts no worker.
          startupProbe:
            httpGet: { port: health, path: /healthz }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: { port: health, path: /healthz }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { port: health, path: /readyz }
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
