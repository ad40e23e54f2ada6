# A patch that adds the proxy to a Deployment, whose program then finds a Redis at localhost:6379.
spec:
  template:
    spec:
      # It lets the proxy read its password. If your pods have a group already, keep yours.
      securityContext: {fsGroup: 10001}
      # With restartPolicy, it starts before the program and stops after it.
      initContainers:
        - name: multipaxos-proxy
          restartPolicy: Always
          image: "$image"
          args: [proxy, --config=/etc/multipaxos/cluster.toml]
          # After a recovery or a restore, it writes down there which chain it uses.
          env: [{name: XDG_STATE_HOME, value: /var/lib/multipaxos-proxy}]
          startupProbe:
            exec:
              command: [python3, -c, "import socket; socket.create_connection(('127.0.0.1', 6379))"]
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 120
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: multipaxos-client, mountPath: /etc/multipaxos}
            - {name: multipaxos-proxy, mountPath: /var/lib/multipaxos-proxy}
      volumes:
        - {name: multipaxos-proxy, emptyDir: {}}
        - name: multipaxos-client
          secret: {secretName: multipaxos-client, defaultMode: 0440}
