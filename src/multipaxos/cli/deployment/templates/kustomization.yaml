# Yours to change. "multipaxos install" applies it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: "$namespace"
resources: [pods/secret.yaml, pods/servers.yaml]
images:
  - {name: multipaxos, $image_fields}
patches:
  - target: {kind: StatefulSet}
    patch: |
      # The state may take a quarter of the memory.
      - op: add
        path: /spec/template/spec/containers/0/resources
        value:
          requests: {cpu: 500m, memory: 2Gi}
          limits: {memory: 2Gi}
      # Kubernetes does not let you change this later.
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/resources
        value:
          requests: {storage: 10Gi}
      # With fewer nodes than servers:
      # - {op: remove, path: /spec/template/spec/affinity}
