#!/bin/sh
# Restart the pods of kubernetes.yaml that do not have the current template. See docs/operate/containers.md.
#
#   kubectl set image statefulset/replog replog=IMAGE
#   examples/kubernetes-rollout.sh [NAMESPACE]
#
# Each pod is evicted, not deleted, so the disruption budget refuses a ready pod while another pod is not ready.
# The script waits for as long as that lasts. It is safe to interrupt it and to run it again.
set -eu
namespace=${1:-$(kubectl get statefulset replog --output 'jsonpath={.metadata.namespace}')}

get() {
    kubectl get --namespace "$namespace" "$@"
}

stateful_set() {
    get statefulset replog --output "jsonpath={$1}"
}

# The uid keeps the request from evicting the pod's replacement, which has the same name.
evict() {
    printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"},
             "deleteOptions": {"preconditions": {"uid": "%s"}}}' "$1" "$2" |
        kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" --filename - >/dev/null
}

# Without the budget, every eviction would succeed at once.
get poddisruptionbudget replog >/dev/null
generation=$(stateful_set .metadata.generation)
kubectl wait --namespace "$namespace" statefulset/replog --for "jsonpath={.status.observedGeneration}=$generation" >/dev/null
revision=$(stateful_set .status.updateRevision)
replicas=$(stateful_set .spec.replicas)

while :; do
    # The name, uid and revision of each pod, then True if it is ready, then a time if it is terminating.
    pods=$(get pods --selector app.kubernetes.io/name=replog --output 'jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} {.metadata.labels.controller-revision-hash} {.status.conditions[?(@.type=="Ready")].status}/{.metadata.deletionTimestamp}{"\n"}{end}')
    finished=$(echo "$pods" | grep -c " $revision True/\$" || true)
    echo "$finished of $replicas pods are up to date and ready"
    [ "$finished" -lt "$replicas" ] || exit 0
    [ "$(stateful_set .status.updateRevision)" = "$revision" ] || { echo "the template has changed again" >&2; exit 1; }
    echo "$pods" | while read -r name uid own_revision state; do
        if [ "$own_revision" != "$revision" ] && [ "${state%/}" != "$state" ] && evict "$name" "$uid"; then
            echo "evicted $name"
            break
        fi
    done
    sleep 5
done
