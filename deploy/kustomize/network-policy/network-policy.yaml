# Outgoing connections stay open, because only you know the addresses of your object store and your collector.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: holdfast
  policyTypes: [Ingress]
  ingress:
    # Without TLS, whoever reaches the peer port can act as a broker.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: holdfast
      ports: [{ port: 7451 }]
    # The empty selector admits every pod of this namespace. Brokers call each other on these ports too.
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: { holdfast-clients: "true" }
      ports: [{ port: 7450 }, { port: 7452 }, { port: 7453 }]
    # Metrics need no credentials, and name the topics and groups.
    - from:
        - namespaceSelector:
            matchLabels: { holdfast-metrics: "true" }
      ports: [{ port: 9464 }]
---
# The console's HTTP API leads to the brokers, so it admits the same clients.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast-console
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: holdfast-console
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: { holdfast-clients: "true" }
      ports: [{ port: 7480 }]
