#!/usr/bin/env bash
# Kubernetes 1.34.3: a rolling update of a StatefulSet stops at the first pod that is not ready. If a
# pod that it has not reached is deleted, that pod can still return with the broken revision:
#
# * With the default strategy, every deleted pod does.
# * With `updateStrategy: {type: RollingUpdate}`, which names the default, only the pod that is next
#   in line does.
#
# No kubelet runs; the script marks the pods as ready. The control plane has its own network
# namespace.
#
# Output: for each strategy, the images of pods 0 and 1 of three, after each has been deleted.
set -euo pipefail
if [[ -z ${FOLDER:-} ]]; then
  FOLDER=$(mktemp -d)
  export FOLDER
  trap 'rm -rf "$FOLDER"' EXIT
  micromamba create --yes --quiet --prefix "$FOLDER/tools" --channel conda-forge \
    kubernetes-client=1.34.3 kubernetes-server=1.34.3 etcd=3.4.16 >&2
  unshare --map-root-user --net --pid --fork --kill-child bash "$0"
  exit
fi
cd "$FOLDER"
export PATH=$FOLDER/tools/bin:$PATH HOME=$FOLDER
ip link set lo up
echo token,test,test,system:masters >tokens
openssl ecparam -name prime256v1 -genkey -noout -out key
etcd >log 2>&1 &
kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=tokens \
  --service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer=test \
  --service-cluster-ip-range=10.0.0.0/24 --advertise-address=192.0.2.1 --watch-cache=false \
  --disable-admission-plugins=ServiceAccount >>log 2>&1 &
for _ in {1..240}; do
  curl -fsk -H 'Authorization: Bearer token' https://127.0.0.1:6443/readyz >/dev/null && break
  sleep 0.5
done
{
  kubectl config set-cluster test --server=https://127.0.0.1:6443 --insecure-skip-tls-verify
  kubectl config set-credentials test --token=token
  kubectl config set-context test --cluster=test --user=test
  kubectl config use-context test
} >/dev/null
kube-controller-manager --kubeconfig=.kube/config --leader-elect=false --secure-port=0 \
  --controllers=statefulset >>log 2>&1 &

await() { kubectl wait --timeout=120s "$@" >/dev/null; }
make_ready() {
  await --for=create "pod/$1"
  kubectl patch "pod/$1" --subresource=status >/dev/null \
    --patch '{"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}'
}
images() { # NAME STRATEGY
  kubectl create -f - >/dev/null <<EOF
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: $1 }
spec:
  replicas: 3
  podManagementPolicy: Parallel
  updateStrategy: $2
  selector: { matchLabels: { app: $1 } }
  template:
    metadata: { labels: { app: $1 } }
    spec: { containers: [{ name: main, image: good }] }
EOF
  for n in 0 1 2; do make_ready "$1-$n"; done
  await --for=jsonpath='{.status.readyReplicas}'=3 "statefulset/$1"
  kubectl set image "statefulset/$1" main=broken >/dev/null
  await --for=jsonpath='{.status.updatedReplicas}'=1 "statefulset/$1"
  for n in 0 1; do
    # The finalizer keeps the pod terminating until the controller has seen it, as a kubelet would.
    kubectl patch "pod/$1-$n" --patch '{"metadata": {"finalizers": ["example.com/wait"]}}' >/dev/null
    current=$(kubectl get "statefulset/$1" -o jsonpath='{.status.currentReplicas}')
    kubectl delete "pod/$1-$n" --wait=false >/dev/null
    for _ in {1..120}; do
      [[ $(kubectl get "statefulset/$1" -o jsonpath='{.status.currentReplicas}') == "$current" ]] || break
      sleep 0.5
    done
    kubectl patch "pod/$1-$n" --patch '{"metadata": {"finalizers": null}}' >/dev/null
    make_ready "$1-$n"
    kubectl get "pod/$1-$n" -o jsonpath='{.spec.containers[0].image} '
  done
}
result="default: $(images default '{}')explicit: $(images explicit '{ type: RollingUpdate }')"
echo "$result"
if [[ $result == 'default: broken broken explicit: good broken ' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
