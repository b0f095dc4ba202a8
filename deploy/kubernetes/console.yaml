# The console and the HTTP API for the brokers of holdfast.yaml. See docs/operate/kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-console
spec:
  selector:
    app.kubernetes.io/name: holdfast-console
  ports:
    - { name: http, port: 7480 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-console
spec:
  # A console keeps its sign-ins in memory, so several consoles need a proxy with sticky sessions.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast-console
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast-console
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7450
        runAsGroup: 7450
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: console
          image: holdfast:local
          args:
            - console
            - --listen=0.0.0.0:7480
            # Add the host name of your Ingress in your overlay.
            - --allow-host=holdfast-console
            - --allow-host=holdfast-console.$(NAMESPACE)
            - --allow-host=holdfast-console.$(NAMESPACE).svc
            - --allow-host=holdfast-console.$(NAMESPACE).svc.cluster.local
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            # Without a majority no pod is ready, and only the second name leads to the survivor.
            - { name: HOLDFAST_ENDPOINTS, value: "holdfast:7450,holdfast-brokers:7450" }
          ports:
            - { name: http, containerPort: 7480 }
          # On a busy node, the start can take longer than the liveness probe allows.
          startupProbe:
            httpGet: { port: http, path: /healthz }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          readinessProbe:
            httpGet: { port: http, path: /healthz }
            timeoutSeconds: 5
          livenessProbe:
            httpGet: { port: http, path: /healthz }
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
