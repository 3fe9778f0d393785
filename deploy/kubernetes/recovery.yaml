# Mounts the volume of a stopped pod of statefulset.yaml, so that kubectl exec can run
# miwnode inspect, recover or restore on it. The Job itself changes nothing.
#
# Use the image, the pull secrets and the user of the StatefulSet. See docs/kubernetes.md.
apiVersion: batch/v1
kind: Job
metadata:
  name: miwnode-recovery
spec:
  backoffLimit: 0
  template:
    # No labels: the Service must not select this pod.
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      imagePullSecrets: []
      securityContext:
        runAsNonRoot: true
        # On OpenShift, which assigns these three IDs itself, delete them.
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: miwnode
          image: miwnode
          imagePullPolicy: IfNotPresent
          # The image has no sleep command. This one waits for input until the Job is deleted.
          command: [miwnode, inspect, "-"]
          stdin: true
          # An image that is not built on miwnode's lacks this variable.
          env:
            - {name: MIW_DATA_DIR, value: /data/node}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-miwnode-0}
