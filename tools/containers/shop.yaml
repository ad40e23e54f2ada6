# The Deployment to which docs/kubernetes.md adds the sidecar. Its own container is a writer.
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 0
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      hostname: shop
      containers:
        - name: shop
          image: registry.example.org/hall:1.0
          args: [uvicorn, --factory, "writer:as_a_client", --host, 0.0.0.0]
          env: [{name: SERVERS, value: /etc/multipaxos/cluster.toml}]
          resources: {requests: {cpu: 250m}}
          volumeMounts: [{name: client, mountPath: /etc/multipaxos}]
      volumes:
        - {name: client, secret: {secretName: multipaxos-client, defaultMode: 0440}}
