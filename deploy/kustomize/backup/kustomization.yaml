# Hourly backups to an object store. docs/operate/kubernetes.md says how to create the Secret.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - backup.yaml
