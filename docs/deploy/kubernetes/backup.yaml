# Saves a backup every hour, and keeps a week of them, or as many as fit. Apply it in the nodes' namespace.
# First store a credential for it, with `as_operator` from docs/operate/kubernetes.md:
#     as_operator access add backup --allow 'admin backups' |
#         kubectl create secret generic raftcoord-backup --from-file credential=/dev/stdin
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raftcoord-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 20Gi} # for 169 backups
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: raftcoord-backup
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 1800
      template:
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: raftcoord # the nodes' image
              workingDir: /backups
              command:
                - sh
                - -ec
                - |
                  name=`date -u +%Y%m%dT%H%M%SZ`
                  raftcoord snapshot save --prune 7d "$name.snap"
              env:
                # With TLS: https://raftcoord:8080, and RAFTCOORD_CA with ca.crt of the Secret raftcoord-tls.
                - name: RAFTCOORD_NODES
                  value: raftcoord:8080
                - name: RAFTCOORD_CLUSTER_NAME
                  value: raftcoord # as in the StatefulSet; a restore changes it
                - name: RAFTCOORD_CREDENTIAL
                  valueFrom:
                    secretKeyRef: {name: raftcoord-backup, key: credential, optional: true}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: raftcoord-backups}
