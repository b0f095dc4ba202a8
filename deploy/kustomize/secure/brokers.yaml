apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
spec:
  template:
    spec:
      containers:
        - name: broker
          env:
            - { name: HOLDFAST_TLS_CERT, value: /certificates/broker/tls.crt }
            - { name: HOLDFAST_TLS_KEY, value: /certificates/broker/tls.key }
            - { name: HOLDFAST_TLS_CA, value: /certificates/broker/ca.crt }
            # All pods of a StatefulSet mount the same Secret, so the brokers share one certificate.
            - { name: HOLDFAST_TLS_BROKER_NAME, value: holdfast }
            - { name: HOLDFAST_TLS_ONLY, value: "true" }
            - { name: HOLDFAST_AUTH_REQUIRED, value: "true" }
            - { name: HOLDFAST_AUTH_ADMINS, value: admin }
            # Commands in `kubectl exec` act as the administrator. The broker's own key already allows everything.
            - { name: HOLDFAST_ENDPOINTS, value: "localhost:7453" }
            - { name: HOLDFAST_CERT, value: /certificates/admin/tls.crt }
            - { name: HOLDFAST_KEY, value: /certificates/admin/tls.key }
            - { name: HOLDFAST_CA, value: /certificates/admin/ca.crt }
          # Kubernetes' gRPC probes cannot use TLS. These probes start Python, so they run less often.
          startupProbe:
            grpc: null
            exec: { command: [python, -m, holdfast.cli.probe, "127.0.0.1:7450", liveness] }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            grpc: null
            exec: { command: [python, -m, holdfast.cli.probe, "127.0.0.1:7450", liveness] }
            periodSeconds: 30
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            grpc: null
            exec: { command: [python, -m, holdfast.cli.probe, "127.0.0.1:7450", readiness] }
            periodSeconds: 15
            timeoutSeconds: 5
            failureThreshold: 2
          volumeMounts:
            - { name: broker-certificate, mountPath: /certificates/broker, readOnly: true }
            - { name: admin-certificate, mountPath: /certificates/admin, readOnly: true }
      # Holdfast refuses a key that every user may read, as the default mode allows. 288 is 0440 in octal.
      volumes:
        - name: broker-certificate
          secret: { secretName: holdfast-tls, defaultMode: 288 }
        - name: admin-certificate
          secret: { secretName: holdfast-admin, defaultMode: 288 }
