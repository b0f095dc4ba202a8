# Brokers and a console without authentication: everybody who reaches them can read, write and delete.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../kubernetes
patches:
  # The variable is in the pods' template, not in the ConfigMap, so that it changes together with the image.
  - target: { kind: StatefulSet|Deployment }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: HOLDFAST_INSECURE, value: "true" } }
