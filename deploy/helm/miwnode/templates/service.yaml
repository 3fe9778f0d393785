apiVersion: v1
kind: Service
{{ include "miwnode.metadata" (list . nil) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "miwnode.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 7400, protocol: TCP}
    - {name: gossip, port: 7400, protocol: UDP}
    - {name: health, port: 7481, protocol: TCP}
