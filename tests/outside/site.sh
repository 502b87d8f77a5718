# shellcheck shell=bash
# A cluster as `make up` starts it runs a site from the registry, under ufw's rules and with a resolver on loopback.

calls_partner() { # POD NAME
    eventually "^partner sees $HOST_ADDRESS\$" kubectl exec --quiet "$1" -- busybox timeout 5 busybox wget -qO- "http://$2"
}

pull_is_explained() { # POD REGISTRY PATTERN
    prints created kubectl run "$1" --image "$2/nginx:1" --image-pull-policy Always
    eventually "$3" kubectl get events --field-selector "involvedObject.name=$1,reason=RegistryUnreachable"
}

serves_site() {
    prints '^hello from PostgreSQL$' outside_fetch "$address" /
    prints "^partner sees $HOST_ADDRESS\$" outside_fetch "$address" /partner
}

kill_leader_under_requests() { # ROUND
    local requests
    rm -f "$WORK/stop"
    (serves_site && until [ -e "$WORK/stop" ]; do serves_site && sleep 0.05; done) &
    requests=$!
    eventually 'has exited' pintle cluster kill leader
    serves_site
    eventually annotated kubectl annotate --overwrite configmap site "round=$1"
    prints '' pintle cluster start
    touch "$WORK/stop"
    wait "$requests" || fail "a request failed during the failover"
}

outside_push_images
if is_long; then enable_ufw; else add_ufw_rules; fi
use_local_resolver 127.0.0.53 first.outside.test
save_host_settings

step "the nodes pull nginx and PostgreSQL by the registry's name"
up
outside_site_manifests | prints created kubectl apply -f -
prints 'rolled out' kubectl rollout status deployment/site --timeout 240s
prints Bound kubectl get pvc data-db-0
eventually '^10\.199\.' kubectl get ingress site -o 'jsonpath={.status.loadBalancer.ingress[0].ip}'
address=$(kubectl get ingress site -o 'jsonpath={.status.loadBalancer.ingress[0].ip}')
eventually hello outside_fetch "$address" /
fails_with unreachable in_world ip route get "$address"

step "the site is served while the leader is killed"
kill_leader_under_requests 1

step "nodes and pods follow the host to another resolver"
calls_partner deployment/site first.outside.test
use_local_resolver 127.0.0.1 second.outside.test
calls_partner deployment/site second.outside.test

step "an unreachable registry is explained, and affects nothing else"
pull_is_explained refused second.outside.test:5000 'refuses the connection. Check'
pull_is_explained unknown typo.outside.test 'does not know its name. Check'
serves_site

if is_long; then
    step "nine more leaders are killed"
    for round in {2..10}; do kill_leader_under_requests "$round"; done

    step "a pod without cluster DNS resolves names"
    start_pod plain "$OUTSIDE_REGISTRY/nginx:1" --overrides '{"spec": {"dnsPolicy": "Default"}}'
    calls_partner plain second.outside.test

    step "a registry and a resolver that do not respond are explained"
    in_router ip route add blackhole 198.51.100.99
    pull_is_explained silent 198.51.100.99 'it does not respond. Check'
    use_resolver 198.51.100.99
    pull_is_explained unresolved "$OUTSIDE_REGISTRY" 'resolver fails or does not respond. Check'
    serves_site

    step "resolvers on the host's own address and behind the router work after ufw is reloaded"
    ufw reload
    use_local_resolver "$HOST_ADDRESS" third.outside.test
    calls_partner deployment/site third.outside.test
    use_resolver "$OUTSIDE_RESOLVER"
    start_pod pulled "$OUTSIDE_REGISTRY/nginx:1" --image-pull-policy Always

    step "the database's files and the route survive a restart of the cluster"
    prints UPDATE kubectl exec db-0 -- psql -h /tmp -c "update pages set body = 'changed'"
    down --keep
    check_host_settings
    up
    prints restarted kubectl rollout restart deployment/site
    eventually '^changed$' outside_fetch "$address" /
    eventually 'partner sees' outside_fetch "$address" /partner
fi

step "down restores the host"
down
check_host_settings
