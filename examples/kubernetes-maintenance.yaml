# A temporary pod with one replica's volume and the backups, for a restore or a recovery. Apply it only while the
# replicas and the archiver are stopped, and delete it afterwards. See docs/operate/containers.md.
apiVersion: v1
kind: Pod
metadata:
  name: replog-maintenance
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: maintenance
      # A recovery replays commands, so use the replicas' image. Copy their REPLOG_SESSIONS_... variables too, if any.
      image: replog-shop:0.15
      command: [sleep, infinity]
      env:
        - {name: TMPDIR, value: /var/lib/replog}
        # `replog recover` needs the settings of a valid node, but does not use these three. Nothing listens in this pod.
        - {name: REPLOG_BOOTSTRAP_CLUSTER, value: shop}
        - {name: REPLOG_BOOTSTRAP_FOUNDERS, value: "replog-0.replog:7101"}
        - {name: REPLOG_INSECURE, value: "true"}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: replica, mountPath: /var/lib/replog}
        - {name: backups, mountPath: /var/lib/backups}
  volumes:
    - name: replica
      persistentVolumeClaim: {claimName: data-replog-0}
    - name: backups
      persistentVolumeClaim: {claimName: replog-backups}
