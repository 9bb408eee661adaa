# A pod for operator commands. It holds the admin certificate, which the replicas do not have.
#
#   kubectl exec replog-admin -- replog status
apiVersion: v1
kind: Pod
metadata:
  name: replog-admin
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
      image: replog-shop:0.12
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
