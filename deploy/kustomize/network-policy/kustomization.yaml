# Limits who can reach the brokers and the console. Your cluster's network plugin must enforce policies.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network-policy.yaml
