# A pod with the first server's volume, for "multipaxos restore" while the servers are stopped.
apiVersion: v1
kind: Pod
metadata:
  name: multipaxos-restore
  namespace: "$namespace"
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: restore
      image: "$image"
      command: [sleep, infinity]
      env:
        - {name: MULTIPAXOS_CONFIG, value: /etc/multipaxos/cluster.toml}
      resources:
        limits: {memory: 512Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: state, mountPath: /var/lib/multipaxos}
        - {name: config, mountPath: /etc/multipaxos}
  volumes:
    - name: state
      persistentVolumeClaim: {claimName: state-multipaxos-0}
    - name: config
      secret: {secretName: multipaxos, defaultMode: 0440}
