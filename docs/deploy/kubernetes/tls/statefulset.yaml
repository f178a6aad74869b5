apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftcoord
spec:
  template:
    spec:
      containers:
        - name: raftcoord
          env:
            - {name: RAFTCOORD_NODE_ALLOW_PLAINTEXT, value: "false"}
            - {name: RAFTCOORD_TLS_CERT_FILE, value: /etc/raftcoord/tls/tls.crt}
            - {name: RAFTCOORD_TLS_KEY_FILE, value: /etc/raftcoord/tls/tls.key}
            - {name: RAFTCOORD_TLS_CA_FILE, value: /etc/raftcoord/tls/ca.crt}
            # For commands run with `kubectl exec`.
            - {name: RAFTCOORD_NODES, value: "https://localhost:8080"}
            - {name: RAFTCOORD_CA, value: /etc/raftcoord/tls/ca.crt}
          startupProbe: {httpGet: {scheme: HTTPS}}
          livenessProbe: {httpGet: {scheme: HTTPS}}
          readinessProbe: {httpGet: {scheme: HTTPS}}
          volumeMounts:
            # Without subPath, which would keep renewals from reaching the pod.
            - {name: tls, mountPath: /etc/raftcoord/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: raftcoord-tls, defaultMode: 288}
