# For clients: the ready pods.
apiVersion: v1
kind: Service
metadata:
  name: raftcoord
spec:
  selector: {app.kubernetes.io/name: raftcoord}
  ports:
    - {name: api, port: 8080, targetPort: api}
---
# A DNS name for each pod. Members must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: raftcoord-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: raftcoord}
  ports:
    - {name: api, port: 8080, targetPort: api}
    - {name: peers, port: 18080, targetPort: peers}
