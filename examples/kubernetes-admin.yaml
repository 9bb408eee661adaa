# A pod for operator commands. It holds the admin certificate, which the replicas do not have.
#
#   kubectl exec deployment/replog-admin -- replog status
#
# It is a Deployment without an emptyDir volume, because `kubectl drain` refuses a bare Pod and such a volume.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: replog-admin
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: replog-admin
  template:
    metadata:
      labels:
        app.kubernetes.io/name: replog-admin
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: admin
          image: replog-shop:0.15
          command: [sleep, infinity]
          env:
            - name: REPLOG_ENDPOINTS
              value: replog-0.replog:7101,replog-1.replog:7101,replog-2.replog:7101
            - name: REPLOG_TLS
              value: /run/secrets/replog
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tls, mountPath: /run/secrets/replog, readOnly: true}
      volumes:
        - name: tls
          secret:
            secretName: replog-admin
            defaultMode: 0440
