# Brokers that require TLS and grants. docs/operate/kubernetes.md says how to create the two Secrets.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../kubernetes
patches:
  - path: brokers.yaml
  - path: console.yaml
