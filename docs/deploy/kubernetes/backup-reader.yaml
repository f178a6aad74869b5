# An idle pod that mounts the volume of backup.yaml, to copy a backup from it. docs/operate/kubernetes.md has the commands.
apiVersion: v1
kind: Pod
metadata:
  name: raftcoord-backup-reader
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 1800 # frees the volume for the CronJob if you forget the pod
  terminationGracePeriodSeconds: 1
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001 # only the CronJob's user may read its files
    runAsGroup: 10001
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: reader
      image: raftcoord # the nodes' image
      workingDir: /backups
      command: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: backups, mountPath: /backups, readOnly: true}
  volumes:
    - name: backups
      persistentVolumeClaim: {claimName: raftcoord-backups}
