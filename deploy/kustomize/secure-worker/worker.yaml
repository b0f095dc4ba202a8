apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  template:
    spec:
      containers:
        - name: worker
          env:
            - { name: HOLDFAST_ENDPOINTS, value: "holdfast:7453,holdfast-brokers:7453" }
            - { name: HOLDFAST_CERT, value: /certificates/tls.crt }
            - { name: HOLDFAST_KEY, value: /certificates/tls.key }
            - { name: HOLDFAST_CA, value: /certificates/ca.crt }
          volumeMounts:
            - { name: certificate, mountPath: /certificates, readOnly: true }
      volumes:
        # Holdfast refuses a key that every user may read, as the default mode allows. 288 is 0440 in octal.
        - name: certificate
          secret: { secretName: worker-tls, defaultMode: 288 }
