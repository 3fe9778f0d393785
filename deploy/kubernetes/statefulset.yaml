# Persistent replicas: the state survives a stop of all pods.
#
#   miwnode keygen > secret && kubectl create secret generic miwnode --from-file=secret
#
# Set the image to one that you have pushed. See docs/kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: miwnode
spec:
  clusterIP: None
  # A pod is ready only once it has found its peers, so they must resolve before that.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: miwnode
  ports:
    - {name: cluster, port: 7400, protocol: TCP}
    - {name: gossip, port: 7400, protocol: UDP}
    - {name: health, port: 7481, protocol: TCP}
---
# Without a budget, draining hosts can evict a majority at once.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: miwnode
spec:
  maxUnavailable: 1
  # Without a quorum no pod is ready, and the default policy would refuse every eviction.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: miwnode
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: miwnode
spec:
  replicas: 3
  # A rollout waits until each new pod has stayed ready for this long.
  minReadySeconds: 40
  serviceName: miwnode
  # With OrderedReady, the first pod would wait forever for a quorum.
  podManagementPolicy: Parallel
  # Before Kubernetes 1.37, this also replaces a pod while another is down. From 1.37, it replaces every old
  # pod that is not ready, so a broken release can reach them all. OnDelete does neither; see docs/kubernetes.md.
  # Without the partition, kubectl rollout status could report an undo as finished too early.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector:
    matchLabels:
      app.kubernetes.io/name: miwnode
  template:
    metadata:
      labels:
        app.kubernetes.io/name: miwnode
    spec:
      # preStop, --drain-timeout, --kill-timeout, MIW_QUORUM_WAIT and the handover of worker code and the vote
      terminationGracePeriodSeconds: 155
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        # On OpenShift, which assigns these three IDs itself, delete them.
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: miwnode
      # Spreads the pods over zones. With a second constraint above instead, the scheduler would
      # ignore both on hosts that have no zone label.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: miwnode
      containers:
        - name: miwnode
          image: miwnode
          imagePullPolicy: IfNotPresent
          # Variables configure both miwnode start and a program that embeds a node.
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}
            # Clusters with the same secret and name can merge when they reuse each other's addresses.
            - name: MIW_CLUSTER_NAME
              valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}
            - name: POD_IP
              valueFrom: {fieldRef: {apiVersion: v1, fieldPath: status.podIP}}
            - {name: MIW_ID, value: $(POD_NAME)}
            - {name: MIW_ADVERTISE, value: "[$(POD_IP)]:7400"}
            - {name: MIW_JOIN, value: miwnode}
            - {name: MIW_BOOTSTRAP_EXPECT, value: "3"}
            - {name: MIW_SECRET_FILE, value: /etc/miwnode/secret}
            # A second deploy can delete a pod while another is starting. The deleted pod then keeps voting
            # until the other is back, for at most this long.
            - {name: MIW_QUORUM_WAIT, value: 60s}
            # Only for miwnode start:
            # - {name: MIW_SINGLETON, value: "mailer=/usr/local/bin/mailer --queue main"}
          ports:
            - {name: cluster, containerPort: 7400, protocol: TCP}
            - {name: gossip, containerPort: 7400, protocol: UDP}
            - {name: health, containerPort: 7481, protocol: TCP}
          # Without this probe, a rollout can stop voters faster than they return.
          # Use /servingz if the pods have traffic that needs no lease; see docs/deploy.md.
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 2
          # Not /readyz: restarting pods does not bring a quorum back.
          livenessProbe:
            httpGet: {path: /healthz, port: health}
            timeoutSeconds: 5
            failureThreshold: 6
          # Delays SIGTERM until proxies have stopped sending requests to the pod.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            # With subPath, pods would not see a rotated secret.
            - {name: secret, mountPath: /etc/miwnode, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: miwnode, defaultMode: 0440}
  # Server-side apply compares this list as a whole, and would take omitted defaults for a conflict.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        volumeMode: Filesystem
        resources:
          requests: {storage: 2Gi}
      status: {phase: Pending}
