# Ephemeral replicas: the state lasts as long as one of the pods does.
#
#   miwnode keygen > secret && kubectl create secret generic miwnode --from-file=secret
#
# Set the image to one that you have pushed. See docs/ephemeral.md.
apiVersion: v1
kind: Service
metadata:
  name: miwnode
spec:
  clusterIP: None
  # A pod is ready only once it has found its peers, so they must resolve before that.
  # MIW_AUTO_RECOVER also relies on this: a pod stays listed until it has exited.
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
kind: Deployment
metadata:
  name: miwnode
spec:
  replicas: 3
  # A release that crashes within this time reaches only one pod.
  minReadySeconds: 40
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      app.kubernetes.io/name: miwnode
  template:
    metadata:
      labels:
        app.kubernetes.io/name: miwnode
    spec:
      # preStop, --drain-timeout, --kill-timeout and the handover of worker code and the vote
      terminationGracePeriodSeconds: 95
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
          # Without this, the pods that a rollout is about to stop would count too.
          matchLabelKeys: [pod-template-hash]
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
                matchLabelKeys: [pod-template-hash]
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
            - {name: MIW_EPHEMERAL, value: "true"}
            # Pods that are deleted with --force leave DNS at once, but can go on draining. A new
            # cluster waits for them: keep this above preStop + --drain-timeout + --kill-timeout.
            - {name: MIW_BOOTSTRAP_GRANT_DELAY, value: 45s}
            # Recovers once a lost majority has been replaced. It takes a pod that has left DNS to
            # be stopping, so never force-delete the pods of a host that may still be running.
            - {name: MIW_AUTO_RECOVER, value: 60s}
            - {name: MIW_SECRET_FILE, value: /etc/miwnode/secret}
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
          # Delays SIGTERM until proxies have stopped sending requests to the pod. This hook plus your
          # longest session TTL must not exceed 65 s, or a force-deleted pod can overlap its successor.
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
        - name: data
          emptyDir: {}
        - name: secret
          secret: {secretName: miwnode, defaultMode: 0440}
