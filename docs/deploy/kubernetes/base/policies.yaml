# A learner is not ready, so it counts as the one unavailable pod.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftcoord
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: raftcoord}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: raftcoord
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: raftcoord}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 18080}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: raftcoord}
    # Clients: all pods of this namespace, and of namespaces with the label.
    - ports: [{port: 8080}]
      from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: {raftcoord-client: "true"}
