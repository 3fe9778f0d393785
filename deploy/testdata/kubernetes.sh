#!/bin/bash
# Runs a one-node Kubernetes. It is the command of the container that make kubernetes starts,
# and changes mounts, cgroups and the network: never run it anywhere else.
set -euo pipefail
: "${MIW_DNS_CACHE:?this script runs only in the container of make kubernetes}"
cd /state
address=10.200.0.1

# Kubernetes yields the processor to the pods, which have cgroups of their own.
start() { nice -n 15 "$@" >"$1.log" 2>&1 & }
retry() { for _ in $(seq 180); do "$@" >/dev/null 2>&1 && return; sleep 1; done; "$@"; }

for name in etcd kube-apiserver kube-controller-manager kube-scheduler kubelet kubectl; do
	ln -s /kube/kube /usr/local/bin/$name
done
ln -s /kube/coredns /usr/local/bin/

# The cgroups are rooted at the container's own. Of the sysctls, only those of the container's
# network become writable. The kubelet finds plain files in place of the others that it sets.
mount --make-rshared /
for cgroup in $(awk '$3 == "cgroup" || $3 == "cgroup2" {print $2}' /proc/mounts); do
	mount -o remount,bind,rw "$cgroup"
done
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,rw /proc/sys/net
for sysctl in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
	cat /proc/sys/$sysctl >/run/${sysctl##*/}
	mount --bind /run/${sysctl##*/} /proc/sys/$sysctl
done
ln -sf /dev/null /dev/kmsg

ip link add node type bridge
ip address add $address/32 dev node
ip link set node up
mkdir -p /etc/cni/net.d
cat >/etc/cni/net.d/pods.conf <<EOF
{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isDefaultGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "rangeEnd": "10.244.0.240"}}
EOF
# A bridge without an address of its own takes that of a port, and changes it when that pod ends.
ip link add cni0 address 02:00:00:00:00:01 type bridge

cat >/etc/containerd/config.toml <<EOF
version = 2
# On a disk, each container that ends would flush the whole file system and delay raft's writes.
root = "/run/images"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$MIW_IMAGE:pause"
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
EOF
start containerd
start etcd --data-dir /run/etcd

openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=localhost -addext subjectAltName=DNS:localhost 2>/dev/null
token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >tokens
cat >"$KUBECONFIG" <<EOF
{apiVersion: v1, kind: Config, current-context: test,
 clusters: [{name: test, cluster: {server: "https://localhost:6443", certificate-authority: /state/cert}}],
 users: [{name: test, user: {token: "$token"}}],
 contexts: [{name: test, context: {cluster: test, user: test}}]}
EOF
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $address \
	--feature-gates "$MIW_FEATURE_GATES" --tls-cert-file cert --tls-private-key-file key --token-auth-file tokens \
	--service-account-issuer test --service-account-key-file cert --service-account-signing-key-file key \
	--service-cluster-ip-range 10.96.0.0/24 --endpoint-reconciler-type none --kubelet-preferred-address-types Hostname
retry ctr -n k8s.io images import /images.tar
retry kubectl get --raw /readyz

start kube-controller-manager --feature-gates "$MIW_FEATURE_GATES" --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
cat >kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: ""
oomScoreAdj: 0
failSwapOn: false
failCgroupV1: false
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: "0%"}
localStorageCapacityIsolation: false
podLogsDir: /state/pods
containerLogMaxSize: 1Gi
EOF
start kubelet --kubeconfig "$KUBECONFIG" --config kubelet.yaml --root-dir /state/kubelet --node-ip $address

disable=
[ "$MIW_DNS_CACHE" = true ] || disable=$'{\ndisable success cluster.local\ndisable denial cluster.local\n}'
cat >Corefile <<EOF
.:53 {
	bind $address
	errors
	kubernetes cluster.local {
		kubeconfig $KUBECONFIG
		ttl 30
	}
	cache 30 $disable
	loadbalance
}
EOF
start coredns

kubectl create -f - <<EOF
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
 metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}
EOF
retry kubectl wait --for=condition=Ready --timeout=0 node/localhost
start kubectl proxy --unix-socket api.sock
wait -n
