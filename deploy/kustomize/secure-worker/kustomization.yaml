# A worker for the brokers of ../secure. The Secret worker-tls holds its certificate.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../worker
patches:
  - path: worker.yaml
