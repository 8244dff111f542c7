#!/usr/bin/env bash
# Helm 4.2.0: if a pre-rollback hook fails, the new revision stays in the state pending-rollback.
# Every later `helm upgrade` then fails with "another operation (install/upgrade/rollback) is in
# progress", although nothing is running. A failed pre-upgrade hook marks its revision as failed.
#
# The hook here is a ConfigMap with an invalid name, so only etcd and an API server are needed. They
# run in their own network namespace.
#
# Output: the state of the revision after the rollback, and the error of the next upgrade.
set -euo pipefail
if [[ -z ${FOLDER:-} ]]; then
  FOLDER=$(mktemp -d)
  export FOLDER
  trap 'rm -rf "$FOLDER"' EXIT
  micromamba create --yes --quiet --prefix "$FOLDER/tools" --channel conda-forge \
    kubernetes-helm=4.2.0 kubernetes-server=1.34.3 etcd=3.4.16 >&2
  unshare --map-root-user --net --pid --fork --kill-child bash "$0"
  exit
fi
cd "$FOLDER"
export PATH=$FOLDER/tools/bin:$PATH HOME=$FOLDER
export HELM_KUBEAPISERVER=https://127.0.0.1:6443 HELM_KUBETOKEN=token HELM_KUBEINSECURE_SKIP_TLS_VERIFY=true
ip link set lo up
echo token,test,test,system:masters >tokens
openssl ecparam -name prime256v1 -genkey -noout -out key
etcd >log 2>&1 &
kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=tokens \
  --service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer=test \
  --service-cluster-ip-range=10.0.0.0/24 --advertise-address=192.0.2.1 --watch-cache=false >>log 2>&1 &
for _ in {1..240}; do
  curl -fsk -H 'Authorization: Bearer token' "$HELM_KUBEAPISERVER/readyz" >/dev/null && break
  sleep 0.5
done

mkdir -p chart/templates
printf 'apiVersion: v2\nname: chart\nversion: 1.0.0\n' >chart/Chart.yaml
cat >chart/templates/hook.yaml <<'EOF'
apiVersion: v1
kind: ConfigMap
metadata: { name: INVALID, annotations: { helm.sh/hook: pre-rollback } }
EOF
helm install release chart >/dev/null
helm upgrade release chart >/dev/null
helm rollback release 1 2>/dev/null || true
state=$(helm status release | sed -n 's/^STATUS: //p')
error=$(helm upgrade release chart 2>&1 >/dev/null || true)
echo "$state; $error"
if [[ $state == pending-rollback && $error == *'another operation'* ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
