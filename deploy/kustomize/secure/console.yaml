apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-console
spec:
  template:
    spec:
      containers:
        - name: console
          env:
            - { name: HOLDFAST_ENDPOINTS, value: "holdfast:7452,holdfast-brokers:7452" }
            - { name: HOLDFAST_CA, value: /certificates/ca.crt }
          volumeMounts:
            - { name: authority, mountPath: /certificates, readOnly: true }
      volumes:
        # Visitors sign in with tokens, so the console gets no key.
        - name: authority
          secret:
            secretName: holdfast-tls
            items: [{ key: ca.crt, path: ca.crt }]
