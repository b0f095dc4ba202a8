# Copy this folder, and change the copy. docs/operate/kubernetes.md has the steps.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  # This needs two Secrets. To do without TLS and permissions, name ../insecure instead.
  - ../secure
components:
  # - ../monitoring
  # - ../network-policy
  # With ../insecure, name ../backup instead.
  # - ../secure-backup
images:
  - { name: holdfast, newName: registry.example.com/holdfast, newTag: 2.0.0 }
replicas:
  # Start with three brokers. To change the number later, follow the manual: scaling alone changes no members.
  - { name: holdfast, count: 3 }
patches:
  # Kubernetes refuses to change the size and the class after the first start.
  - target: { kind: StatefulSet }
    patch: |
      - { op: replace, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: 20Gi }
      # - { op: add, path: /spec/volumeClaimTemplates/0/spec/storageClassName, value: fast }
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: holdfast
      spec:
        template:
          spec:
            containers:
              - name: broker
                # Every setting of a broker has a variable. Keep the quota at 40 % of the volume.
                env:
                  - { name: HOLDFAST_QUOTA_BYTES, value: 8GiB }
                resources:
                  requests: { cpu: "1", memory: 1Gi }
                  limits: { memory: 2Gi }
