# The backups of ../backup, for the brokers of ../secure.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
  - ../backup
patches:
  - path: backup.yaml
