# A worker for the brokers of ../secure. Your overlay names the Secret with its certificate, in place of worker-tls.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../worker
patches:
  - path: worker.yaml
