#!/bin/bash
# add-volumes.sh NUMBER, in a sandbox with Kubernetes: offers empty volumes, each for one use.
# They are of the kind "local", because fsGroup does not apply to hostPath.
set -euo pipefail
for _ in $(seq "$1"); do
    name=disk-$(openssl rand -hex 4)
    mkdir -p "/var/lib/disks/$name/lost+found"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $name}
spec:
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/disks/$name}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
END
done | kubectl create --filename -
