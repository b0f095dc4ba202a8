apiVersion: batch/v1
kind: CronJob
metadata:
  name: holdfast-backup
spec:
  jobTemplate:
    spec:
      template:
        spec:
          containers:
            - name: backup
              env:
                - { name: HOLDFAST_ENDPOINTS, value: "holdfast:7453,holdfast-brokers:7453" }
                - { name: HOLDFAST_CERT, value: /certificates/tls.crt }
                - { name: HOLDFAST_KEY, value: /certificates/tls.key }
                - { name: HOLDFAST_CA, value: /certificates/ca.crt }
              volumeMounts:
                - { name: certificate, mountPath: /certificates, readOnly: true }
          volumes:
            # Only an administrator may take backups. 288 is 0440 in octal, because Holdfast refuses a key
            # that every user may read.
            - name: certificate
              secret: { secretName: holdfast-admin, defaultMode: 288 }
