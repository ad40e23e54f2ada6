# Three servers, each named after its pod. Make the servers' key and the image first:
#   multipaxos keygen cluster.key
#   kubectl create secret generic multipaxos-key --from-file=cluster.key
#   kubectl apply --filename packaging/kubernetes/multipaxos.yaml

apiVersion: v1
kind: ConfigMap
metadata:
  name: multipaxos
data:
  cluster.toml: |
    cluster = "main"
    cluster_key_file = "/etc/multipaxos-key/cluster.key"

    [servers.multipaxos-0]
    peer = "multipaxos-0.multipaxos:7101"
    client = "multipaxos-0.multipaxos:7001"
    metrics = "multipaxos-0.multipaxos:9101"

    [servers.multipaxos-1]
    peer = "multipaxos-1.multipaxos:7101"
    client = "multipaxos-1.multipaxos:7001"
    metrics = "multipaxos-1.multipaxos:9101"

    [servers.multipaxos-2]
    peer = "multipaxos-2.multipaxos:7101"
    client = "multipaxos-2.multipaxos:7001"
    metrics = "multipaxos-2.multipaxos:9101"
---
# It gives each pod a name. Servers must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: multipaxos
  labels: {app: multipaxos}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: multipaxos}
  ports:
    - {name: peer, port: 7101}
    - {name: peer-udp, port: 7101, protocol: UDP}
    - {name: client, port: 7001}
    - {name: metrics, port: 9101}
---
# For programs that want any server that is ready: multipaxos-client:7001.
apiVersion: v1
kind: Service
metadata:
  name: multipaxos-client
spec:
  selector: {app: multipaxos}
  ports:
    - {name: client, port: 7001}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: multipaxos
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: multipaxos}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: multipaxos
spec:
  serviceName: multipaxos
  replicas: 3
  # All at once: a new cluster is founded by all of them. An update still goes one by one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: multipaxos}
  template:
    metadata:
      labels: {app: multipaxos}
    spec:
      # Each on a node of its own. On a cluster with a single node, remove this.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: multipaxos}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: server
          image: multipaxos
          imagePullPolicy: IfNotPresent
          args:
            - server
            - $(POD_NAME)
            - --config=/etc/multipaxos/cluster.toml
            # Some volumes are world-writable, so the server makes a private directory there.
            - --state-dir=/var/lib/multipaxos/state
            - --listen=0.0.0.0  # "::" where pods have IPv6 addresses only
            - --elect-master
            - --quiet
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # A rollout can be undone until "multipaxos upgrade finish".
            - {name: MULTIPAXOS_HOLD_VERSION, value: "1"}
          ports:
            - {name: peer, containerPort: 7101}
            - {name: peer-udp, containerPort: 7101, protocol: UDP}
            - {name: client, containerPort: 7001}
            - {name: metrics, containerPort: 9101}
          # It listens once it has read its state, which may be large.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            failureThreshold: 900
          # Ready means: it can decide with the others. An update goes on to the next pod only then.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          # Ten minutes: a slow disk holds up the answer as well, and a new process would not be quicker.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 60
            timeoutSeconds: 10
            failureThreshold: 10
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/multipaxos}
            - {name: config, mountPath: /etc/multipaxos}
            - {name: key, mountPath: /etc/multipaxos-key}
      volumes:
        - name: config
          configMap: {name: multipaxos}
        - name: key
          secret: {secretName: multipaxos-key, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
