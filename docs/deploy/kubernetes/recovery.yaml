# Runs `raftcoord tx recover --follow` for one PostgreSQL database. Apply it in the nodes' namespace.
# A database that `raftcoord worker` relays does not need it.
# First store a credential with the rules that docs/reference/databases.md lists. `as_operator` is from
# docs/operate/kubernetes.md:
#     as_operator access add recovery --allow RULE |
#         kubectl create secret generic raftcoord-recovery --from-file credential=/dev/stdin
apiVersion: apps/v1
kind: Deployment
metadata:
  name: raftcoord-recovery
spec:
  replicas: 1
  # Not the nodes' labels: their Services and their disruption budget would include this pod.
  selector:
    matchLabels: {app.kubernetes.io/name: raftcoord-recovery}
  template:
    metadata:
      labels: {app.kubernetes.io/name: raftcoord-recovery}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001 # the image names its user, and the kubelet can verify only a number
        runAsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: recover
          image: raftcoord # the nodes' image
          args: [tx, recover, --follow, --dsn, "host=db dbname=orders user=orders"]
          env:
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: orders-db, key: password}
            # With TLS: https://raftcoord:8080, and RAFTCOORD_CA with ca.crt of the Secret raftcoord-tls.
            - name: RAFTCOORD_NODES
              value: raftcoord:8080
            - name: RAFTCOORD_CLUSTER_NAME
              value: raftcoord # as in the StatefulSet; a restore changes it
            - name: RAFTCOORD_CREDENTIAL
              valueFrom:
                secretKeyRef: {name: raftcoord-recovery, key: credential, optional: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
