# shellcheck shell=bash
# A temporary local cluster for a script. Source this file in the root of the repository.
#   PINTLE: the binary to run (target/release/pintle)

. scripts/lib/paths.sh
PINTLE=${PINTLE:-$PWD/target/release/pintle}
# No traffic of a script's cluster may leave the machine. A released binary lacks --isolated, and is always isolated.
export PINTLE_CLUSTER_ISOLATED=true

# Sets CLUSTER to a unique name and PINTLE_HOME to an empty directory. Both are removed when the script exits.
prepare_cluster() { # NAME_PREFIX
    CLUSTER=$1-$$
    PINTLE_HOME=$(mktemp -d)
    export PINTLE_HOME
    trap remove_cluster EXIT
}

# Starts the cluster on a free port without changing the user's kubeconfig. Its output goes to standard error.
start_cluster() { # FLAG...
    "$PINTLE" cluster up --name "$CLUSTER" --port 0 --no-kubeconfig "$@" >&2
}

# Points kubectl and other clients at the cluster.
export_kubeconfig() {
    export KUBECONFIG=$PINTLE_HOME/$CLUSTER/admin.kubeconfig
}

remove_cluster() {
    "$PINTLE" cluster down --name "$CLUSTER" > /dev/null 2>&1 || true
    rm -rf "$PINTLE_HOME"
}
