# Three brokers. docs/operate/kubernetes.md says how to start and update them.
# They start only with ../kustomize/secure or ../kustomize/insecure.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast
data:
  # All pods have these settings. Brokers read them when they start.
  holdfast.toml: |
    # Only `holdfast cluster found` founds a cluster, so pods on new volumes cannot.
    auto_found = false
    # A pod that HOLDFAST_MEMBERS does not name waits for `holdfast cluster add`.
    join = true
    # The volume also holds the write-ahead log, and a second copy of the data while a snapshot arrives.
    quota_bytes = "40GiB"

    [telemetry]
    enabled = true
    prometheus = "0.0.0.0:9464"

    [log]
    format = "json"
---
# Gives each broker a stable name.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-brokers
spec:
  clusterIP: None
  # Brokers have to reach each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: holdfast
  ports:
    - { name: clients, port: 7450 }
    - { name: peers, port: 7451 }
    - { name: tls-token, port: 7452 }
    - { name: tls-certificate, port: 7453 }
    - { name: metrics, port: 9464 }
---
# Clients connect to holdfast:7450, and learn the brokers' own names there.
apiVersion: v1
kind: Service
metadata:
  name: holdfast
spec:
  selector:
    app.kubernetes.io/name: holdfast
  ports:
    - { name: clients, port: 7450, appProtocol: grpc }
    - { name: tls-token, port: 7452 }
    - { name: tls-certificate, port: 7453 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
spec:
  serviceName: holdfast-brokers
  # To change the number, follow docs/operate/kubernetes.md: scaling alone changes no members.
  replicas: 3
  # One broker alone never becomes ready, so all start at once. An update replaces one pod at a time, but most
  # versions of Kubernetes then ignore whether the other pods are ready. Check all brokers first, as the manual does.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
      annotations:
        kubectl.kubernetes.io/default-container: broker
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 7450
        runAsGroup: 7450
        fsGroup: 7450
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Two brokers on one machine would fail together. Remove this rule to try the file on a single node.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: holdfast
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: holdfast
      initContainers:
        # This container ends at once, unless the ConfigMap holdfast-maintenance names the pod. Then it keeps
        # the broker from starting, so that you can run vacuum, recover or restore on the volume.
        - name: maintenance
          image: holdfast:local
          command:
            - python
            - -c
            - |
              import os, signal, sys
              if os.environ.get("STOPPED_POD") == os.environ["POD"]:
                  signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
                  print("waiting; to start the broker, delete the ConfigMap holdfast-maintenance and this pod", flush=True)
                  signal.pause()
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: STOPPED_POD
              valueFrom:
                configMapKeyRef: { name: holdfast-maintenance, key: pod, optional: true }
          envFrom:
            - secretRef: { name: holdfast-backup, optional: true }
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            # Backups and exports pass through /tmp. With an emptyDir there, `kubectl drain` would refuse the pod.
            readOnlyRootFilesystem: false
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /data }
      containers:
        - name: broker
          # Build the image from the Dockerfile, push it to your registry, and name it in your overlay.
          image: holdfast:local
          args: [serve]
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: HOLDFAST_NODE_ID
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: HOLDFAST_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
            - name: HOLDFAST_ADVERTISE
              value: $(HOLDFAST_NODE_ID).holdfast-brokers.$(NAMESPACE).svc:7450
            - name: HOLDFAST_PEER_ADVERTISE
              value: $(HOLDFAST_NODE_ID).holdfast-brokers.$(NAMESPACE).svc:7451
            # These brokers found the cluster. The list stays the same when you add brokers.
            - name: HOLDFAST_MEMBERS
              value: >-
                holdfast-0=holdfast-0.holdfast-brokers.$(NAMESPACE).svc:7450/7451,
                holdfast-1=holdfast-1.holdfast-brokers.$(NAMESPACE).svc:7450/7451,
                holdfast-2=holdfast-2.holdfast-brokers.$(NAMESPACE).svc:7450/7451
            - name: HOLDFAST_CONFIG
              value: /etc/holdfast/holdfast.toml
          # This Secret holds the credentials of the archive's object store.
          envFrom:
            - secretRef: { name: holdfast-archive, optional: true }
          ports:
            - { name: clients, containerPort: 7450 }
            - { name: peers, containerPort: 7451 }
            - { name: tls-token, containerPort: 7452 }
            - { name: tls-certificate, containerPort: 7453 }
            - { name: metrics, containerPort: 9464 }
          # A broker answers once it has opened its data.
          startupProbe:
            grpc: { port: 7450, service: liveness }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # This check needs no leader, so a lost majority restarts no survivor.
          livenessProbe:
            grpc: { port: 7450, service: liveness }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # This check passes when the broker votes, has caught up and has reached the other brokers.
          # An eviction waits until all other pods pass it, but an update may wait only for the pods that it has replaced.
          readinessProbe:
            grpc: { port: 7450, service: readiness }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          # There is no limit of processor time, because a throttled leader misses its heartbeats.
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: settings, mountPath: /etc/holdfast, readOnly: true }
      volumes:
        - name: settings
          configMap:
            name: holdfast
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
