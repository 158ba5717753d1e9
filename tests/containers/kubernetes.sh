#!/bin/bash
# Starts a Kubernetes of one machine. Arguments: the directory of the CNI plugins, the pause image, and other images.
set -euo pipefail
[ "$(hostname)" = sandbox ] || { echo "This kubelet has no authentication, so run it only in the sandbox" >&2; exit 1; }
here=$(dirname "$(realpath "$0")") address=10.77.0.1 pods=10.77.0.0/16 services=10.78.0.0/24 config=$HOME/.kube/config
mkdir -p kubernetes/cni
cd kubernetes

start() {
    setsid "$@" >"$1.log" 2>&1 &
}

# Without a MAC address of its own, the bridge would change it as pods come and go.
ip link add pods address 02:00:00:00:00:01 type bridge
ip address add $address/16 dev pods
ip link set pods up
ip route add $services dev pods
iptables -I FORWARD -i pods -o pods -j ACCEPT  # dockerd has made DROP the default

token=$(openssl rand -hex 16)
echo "$token,admin,1,system:masters" >tokens
openssl genrsa -out accounts.key 2048
kubectl config set-cluster test --server=https://$address:6443 --insecure-skip-tls-verify
kubectl config set-credentials admin --token="$token"
kubectl config set-context test --cluster=test --user=admin --namespace=production
kubectl config use-context test

cat >cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "ipam": {"type": "host-local", "subnet": "$pods"}}]}
END
# Nothing asks for a lower OOM score, because that needs CAP_SYS_RESOURCE.
cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$2"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$1", conf_dir = "$PWD/cni"}
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: ""
failSwapOn: false
failCgroupV1: false
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 1%}
volumePluginDir: $PWD/plugins
END

start containerd --config containerd.toml
start etcd --data-dir /var/lib/etcd --unsafe-no-fsync
start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=certificates --advertise-address=$address \
    --token-auth-file=tokens --service-cluster-ip-range=$services --kubelet-preferred-address-types=InternalIP \
    --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key --service-account-issuer=test
until kubectl get --raw /readyz &>/dev/null; do sleep 1; done
start kube-controller-manager --kubeconfig="$config" --leader-elect=false --secure-port=0
start kube-scheduler --kubeconfig="$config" --leader-elect=false --secure-port=0
start kubelet --kubeconfig="$config" --config=kubelet.yaml --node-ip=$address
# The size of the connection table is a setting of the whole machine, and 0 leaves it alone.
start kube-proxy --kubeconfig="$config" --conntrack-max-per-core=0 --oom-score-adj=0
start kubectl proxy
touch hosts
start dnsmasq --keep-in-foreground --conf-file=/dev/null --user=root --no-resolv --no-hosts --local=/#/ \
    --addn-hosts="$PWD/hosts" --listen-address=$address --bind-interfaces
start python -I "$here/dns.py" hosts $!
docker save "${@:2}" | ctr --namespace k8s.io images import -

kubectl create namespace production
kubectl label namespace production pod-security.kubernetes.io/enforce=restricted

# Each volume is used once. Like a new disk, it belongs to root and is not quite empty.
for number in $(seq 20); do
    mkdir -p "/var/lib/volumes/$number/lost+found"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/volumes/$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
done | kubectl apply -f -

# The volume for uploads, which all pods share.
mkdir -p /var/lib/volumes/media
kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: media}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteMany]
  local: {path: /var/lib/volumes/media}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
