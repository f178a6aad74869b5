apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: raftcoord-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: raftcoord-ca
spec:
  isCA: true
  commonName: raftcoord CA
  secretName: raftcoord-ca
  duration: 87600h
  # Pods receive a renewal at different times. With a new CA key they would reject each other.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  issuerRef: {name: raftcoord-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: raftcoord-ca
spec:
  ca: {secretName: raftcoord-ca}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: raftcoord-tls
spec:
  commonName: raftcoord
  secretName: raftcoord-tls
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {name: raftcoord-ca}
  dnsNames:
    - raftcoord.NAMESPACE
    - raftcoord.NAMESPACE.svc
    - raftcoord.NAMESPACE.svc.cluster.local
    - "*.raftcoord-members.NAMESPACE.svc"
    - "*.raftcoord-members.NAMESPACE.svc.cluster.local"
    - raftcoord
    - localhost
    # Members verify each other by id. Add ids before you scale beyond five.
    - raftcoord-0
    - raftcoord-1
    - raftcoord-2
    - raftcoord-3
    - raftcoord-4
