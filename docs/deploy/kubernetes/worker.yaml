# Workers for your sagas. Enter your image and sagas, and apply it in your application's namespace,
# which needs the label raftcoord-client=true.
# They also relay and recover the database of each db=. Name any other with --database DSN.
# First store a credential with the rules that docs/reference/sagas.md lists. `as_operator` is from
# docs/operate/kubernetes.md:
#     as_operator access add worker --allow RULE |
#         kubectl --namespace shop create secret generic raftcoord-worker --from-file credential=/dev/stdin
apiVersion: apps/v1
kind: Deployment
metadata:
  name: raftcoord-worker
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: raftcoord-worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: raftcoord-worker}
    spec:
      terminationGracePeriodSeconds: 30 # keep it 5 seconds above --stop-timeout
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          image: shop # your application's image, with its project as the working directory
          # No shell goes before the command, because it might not pass SIGTERM on.
          command: [raftcoord, worker, "shop.sagas:order", --stop-timeout, 25s]
          env:
            - name: DJANGO_SETTINGS_MODULE # only with Django
              value: shop.settings
            # With TLS: https://raftcoord.raftcoord:8080, and RAFTCOORD_CA with ca.crt of the Secret raftcoord-tls.
            - name: RAFTCOORD_NODES
              value: raftcoord.raftcoord:8080
            - name: RAFTCOORD_CLUSTER_NAME
              value: raftcoord # as in the StatefulSet; a restore changes it
            - name: RAFTCOORD_CREDENTIAL
              valueFrom:
                secretKeyRef: {name: raftcoord-worker, key: credential, optional: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
