apiVersion: batch/v1
kind: CronJob
metadata:
  name: holdfast-backup
spec:
  schedule: "0 * * * *"
  # Holdfast cannot lock an object store, so one run must not prune while another run writes.
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      podReplacementPolicy: Failed
      backoffLimit: 2
      # A run that hangs would block all later runs. The next run continues an interrupted backup.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            app.kubernetes.io/name: holdfast-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 7450
            runAsGroup: 7450
            fsGroup: 7450
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: holdfast:local
              args: [backup, take, $(BACKUP_URL), --keep=30d]
              # A URL without its scheme names a directory. In the image's /data, that backup would succeed,
              # and vanish with the pod. Here it fails.
              workingDir: /
              env:
                - { name: HOLDFAST_ENDPOINTS, value: "holdfast:7450,holdfast-brokers:7450" }
                - name: BACKUP_URL
                  valueFrom:
                    secretKeyRef: { name: holdfast-backup, key: BACKUP_URL }
              envFrom:
                - secretRef: { name: holdfast-backup }
              resources:
                requests: { cpu: 100m, memory: 256Mi }
                limits: { memory: 2Gi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
