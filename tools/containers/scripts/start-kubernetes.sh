#!/bin/bash
# Runs in a sandbox: starts a Kubernetes of one node, with our images. It enforces no network policy.
set -euo pipefail
node=10.244.0.1 pods=10.244.0.0/24 services=10.96.0.0/16
mkdir -p /var/lib/kube /etc/cni/net.d
cd /var/lib/kube

start() {
    setsid "$@" </dev/null >"/logs/$1.log" 2>&1 &
    echo $! >"/run/$1.pid"
}

await() { timeout 240 sh -c "until $* >/dev/null 2>&1; do sleep 1; done"; }

make_network() {
    ip link add cni0 address 02:00:00:00:00:01 type bridge
    ip address add $node/24 dev cni0
    ip link set cni0 up
    ip route add $services dev cni0
    sysctl -qw net.ipv4.ip_forward=1
    cat >/etc/cni/net.d/sandbox.conflist <<END
{"cniVersion": "1.0.0", "name": "sandbox", "plugins": [{"type": "bridge", "bridge": "cni0", "hairpinMode": true,
 "ipam": {"type": "host-local", "subnet": "$pods", "routes": [{"dst": "0.0.0.0/0", "gw": "$node"}]}}]}
END
}

make_credentials() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >tokens
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kube -addext subjectAltName=IP:$node -keyout key -out cert 2>/dev/null
    kubectl config set-cluster sandbox --server https://$node:6443 --certificate-authority cert --embed-certs
    kubectl config set-credentials admin --token "$token"
    kubectl config set-context sandbox --cluster sandbox --user admin
    kubectl config use-context sandbox
}

start_containerd() {
    cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dir = "$(dirname "$(find /tools -type f -name host-local -print -quit)")"
END
    start containerd --config containerd.toml
    await ctr version
    ctr --namespace k8s.io images import /images/images.tar
}

start_control_plane() {
    start etcd --data-dir /run/etcd
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $node --service-cluster-ip-range $services \
        --tls-cert-file cert --tls-private-key-file key --token-auth-file tokens --authorization-mode RBAC \
        --service-account-issuer sandbox --service-account-key-file cert --service-account-signing-key-file key \
        --kubelet-preferred-address-types InternalIP
    await kubectl get --raw /readyz
    start kube-controller-manager --kubeconfig config --leader-elect=false --service-account-private-key-file key --root-ca-file cert
    start kube-scheduler --kubeconfig config --leader-elect=false
}

start_node() {
    # Kubelet insists on these values. It reads them from plain files, and the kernel keeps its own settings.
    for setting in kernel/panic=10 kernel/panic_on_oops=1 vm/overcommit_memory=1 vm/panic_on_oom=0 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file=$(mktemp)
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    ln -s null /dev/kmsg
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
resolvConf: ""
evictionHard: {memory.available: "0%"}
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
clusterDNS: [$node]
clusterDomain: cluster.local
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
END
    start kubelet --kubeconfig config --config kubelet.yaml --node-ip $node
    start kube-proxy --kubeconfig config --cluster-cidr $pods --oom-score-adj 0 --iptables-localhost-nodeports=false \
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
}

# Answers are cached for the usual 30 seconds. No name exists outside the cluster.
start_dns() {
    cat >Corefile <<END
cluster.local:53 {
    bind $node
    cache 30
    kubernetes {
        kubeconfig $KUBECONFIG
        ttl 30
    }
}
.:53 {
    bind $node
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    start coredns
}

make_network
make_credentials
start_containerd
start_control_plane
start_node
start_dns
/scripts/add-volumes.sh 20
await kubectl wait --for=condition=Ready node/sandbox
await kubectl get serviceaccount default
