apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: holdfast
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
  # The rules and the dashboard expect the job "holdfast", which is this label's value.
  jobLabel: app.kubernetes.io/name
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      relabelings:
        # A pod's address changes with each restart. Its name stays, and is the broker's node id.
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
