apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftcoord
spec:
  replicas: 3
  serviceName: raftcoord-members
  # No pod becomes ready alone. An update then deletes a pod even while another is unready.
  podManagementPolicy: Parallel
  # Lets DNS forget a pod's old address. Kubernetes 1.33 ignores this for Parallel.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: raftcoord}
  template:
    metadata:
      labels: {app.kubernetes.io/name: raftcoord}
    spec:
      # Covers preStop (5 s), RAFTCOORD_NODE_STOP_WAIT, the move of clients (60 s) and the
      # shutdown (5 s).
      terminationGracePeriodSeconds: 150
      # The variables for Services would start with RAFTCOORD_, like the configuration.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: raftcoord}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: raftcoord}
      containers:
        - name: raftcoord
          image: raftcoord
          args: [serve, --auto]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: RAFTCOORD_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: RAFTCOORD_NODE_DATA
              value: /var/lib/raftcoord/data # the volume's root belongs to root and has lost+found
            - name: RAFTCOORD_NODE_ALLOW_PLAINTEXT
              value: "true"
            - name: RAFTCOORD_NODE_STOP_WAIT
              value: "75" # seconds: outlasts another pod's restart and a DNS cache of 30 s
            - name: RAFTCOORD_CLUSTER_NAME
              value: raftcoord
            - name: RAFTCOORD_CLUSTER_INITIAL
              value: raftcoord-0,raftcoord-1,raftcoord-2 # stays the same when you scale
            - name: RAFTCOORD_CLUSTER_DOMAIN
              value: raftcoord-members.$(NAMESPACE).svc
            - name: RAFTCOORD_HTTP_HOSTS
              value: >-
                raftcoord
                raftcoord.$(NAMESPACE)
                raftcoord.$(NAMESPACE).svc
                raftcoord.$(NAMESPACE).svc.cluster.local
                $(RAFTCOORD_NODE_ID).raftcoord-members
                $(RAFTCOORD_NODE_ID).raftcoord-members.$(NAMESPACE)
                $(RAFTCOORD_NODE_ID).raftcoord-members.$(NAMESPACE).svc.cluster.local
            - name: RAFTCOORD_HTTP_HOST
              value: 0.0.0.0 # "::" for IPv6, here and below
            - name: RAFTCOORD_PEERS_HOST
              value: 0.0.0.0
            - name: RAFTCOORD_PEERS_SECRET_FILE
              value: /etc/raftcoord/members/secret
            - name: RAFTCOORD_LOG_FORMAT
              value: json
          ports:
            - {name: api, containerPort: 8080}
            - {name: peers, containerPort: 18080}
          # The port opens once the node has found its cluster and loaded its data.
          startupProbe:
            httpGet: {path: /livez, port: api}
            periodSeconds: 1
            failureThreshold: 900
          # Independent of the quorum, which a restart would not bring back.
          livenessProbe:
            httpGet: {path: /livez, port: api}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A new pod also waits until it is connected to all live voters.
          readinessProbe:
            httpGet: {path: "/readyz?reached=true", port: api}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3 # outlasts an election, during which no node is ready
          lifecycle:
            # Keep serving until every machine has removed this pod from the Service.
            preStop:
              exec: {command: [sleep, "5"]}
          resources:
            # No CPU limit: a throttled leader misses heartbeats.
            # The memory follows from the default budget (docs/operate/capacity.md); change both together.
            requests: {cpu: 500m, memory: 3200Mi}
            limits: {memory: 3200Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftcoord}
            - {name: members, mountPath: /etc/raftcoord/members, readOnly: true}
      volumes:
        - name: members
          secret: {secretName: raftcoord, defaultMode: 288} # 0440: readable through fsGroup
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi}
