# shellcheck shell=bash
# An outside world for tests: a registry with TLS, a resolver, a web service and a client, behind a router.
# Source this file as root, with `set -e`, in a network namespace without a route outside (scripts/lib/isolated).
#
#   caller's namespace            router                   world
#   uplink ─────── LAN ─────── lan      wan ─────────── eth0: 198.51.100.0/24, 2001:db8:1::/64
#
# Router and world know only the LAN and each other: they have no default route, and none to nodes or pods.

OUTSIDE_SOURCES=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
# shellcheck source=scripts/lib/paths.sh
. "$OUTSIDE_SOURCES/../../scripts/lib/paths.sh"
PATH=$PATH:/usr/sbin:/sbin:$PINTLE_TOOLS/outside/usr/bin:$PINTLE_TOOLS/outside/usr/sbin

OUTSIDE_REGISTRY=registry.outside.test
OUTSIDE_SITE=site.outside.test
OUTSIDE_RESOLVER=198.51.100.53
# The address of the registry, and of partner.outside.test, which responds on port 80 with "partner sees ADDRESS".
OUTSIDE_SERVER=198.51.100.10
OUTSIDE_SERVER_V6=2001:db8:1::10

# Prints what this machine lacks, if anything.
outside_missing() {
    local program
    for program in docker-registry dnsmasq nginx; do
        "$program" -v &> /dev/null || echo "$program"
    done
    [ -x "$(outside_postgres)/bin/postgres" ] || echo postgresql
    [ -x /bin/busybox ] || echo busybox-static
}

outside_postgres() { printf '%s\n' /usr/lib/postgresql/* | sort -V | tail -n 1; }

in_router() { nsenter --net="/run/netns/outside-router-$$" "$@"; }
in_world() { nsenter --net="/run/netns/outside-world-$$" "$@"; }

# Starts the world, and sets OUTSIDE_CA to the file of its CA certificate. The caller gets the interface `uplink`, to
# give it an address or to add it to a bridge.
outside_start() { # DIRECTORY ROUTER_ADDRESS/PREFIX
    local missing
    missing=$(outside_missing | xargs)
    if [ -n "$missing" ]; then
        echo "outside: missing on this machine: $missing; run scripts/setup outside" >&2
        return 2
    fi
    if [ -n "$(ip route show default; ip -6 route show default)" ]; then
        echo "outside: this network namespace has a default route; use scripts/lib/isolated" >&2
        return 2
    fi

    mkdir -p "$1"
    OUTSIDE_DIR=$(realpath "$1")
    OUTSIDE_CA=$OUTSIDE_DIR/ca.crt
    outside_network "$2"
    outside_certificates
    outside_servers
}

outside_stop() {
    local namespace
    for namespace in "outside-world-$$" "outside-router-$$"; do
        [ -e "/run/netns/$namespace" ] || continue
        ip netns pids "$namespace" | xargs -r kill -KILL || true
        ip netns del "$namespace"
    done
}

outside_network() { # ROUTER_ADDRESS/PREFIX
    local lan
    ip netns add "outside-router-$$"
    ip netns add "outside-world-$$"
    ip link add name uplink up type veth peer name lan netns "outside-router-$$"
    in_router sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
    in_router ip -batch - << END
link add name wan up type veth peer name eth0 netns outside-world-$$
link set lo up
link set lan up
address add $1 dev lan
address add 2001:db8::1/64 dev lan nodad
address add 198.51.100.1/24 dev wan
address add 2001:db8:1::1/64 dev wan nodad
END
    lan=$(in_router ip route show dev lan | cut -d ' ' -f 1)
    in_world ip -batch - << END
link set lo up
link set eth0 up
address add $OUTSIDE_SERVER/24 dev eth0
address add $OUTSIDE_RESOLVER/24 dev eth0
address add $OUTSIDE_SERVER_V6/64 dev eth0 nodad
route add $lan via 198.51.100.1
route add 2001:db8::/64 via 2001:db8:1::1
END
}

outside_certificates() {
    local name request=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
    "${request[@]}" -subj /CN=outside -keyout "$OUTSIDE_DIR/ca.key" -out "$OUTSIDE_CA" 2> "$OUTSIDE_DIR/openssl.log"
    for name in "$OUTSIDE_REGISTRY" "$OUTSIDE_SITE"; do
        "${request[@]}" -subj "/CN=$name" -CA "$OUTSIDE_CA" -CAkey "$OUTSIDE_DIR/ca.key" \
            -addext "subjectAltName=DNS:$name" -addext basicConstraints=CA:FALSE \
            -keyout "$OUTSIDE_DIR/$name.key" -out "$OUTSIDE_DIR/$name.crt" 2>> "$OUTSIDE_DIR/openssl.log"
    done
}

outside_servers() {
    cat > "$OUTSIDE_DIR/registry.yaml" << END
version: 0.1
storage: {filesystem: {rootdirectory: $OUTSIDE_DIR/registry}}
http:
  addr: $OUTSIDE_SERVER:443
  tls: {certificate: $OUTSIDE_DIR/$OUTSIDE_REGISTRY.crt, key: $OUTSIDE_DIR/$OUTSIDE_REGISTRY.key}
END
    cat > "$OUTSIDE_DIR/partner.conf" << 'END'
daemon off;
master_process off;
pid partner.pid;
events {}
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    server { listen 80; listen [::]:80; return 200 "partner sees $remote_addr\n"; }
}
END
    outside_daemon registry docker-registry serve "$OUTSIDE_DIR/registry.yaml"
    outside_daemon partner nginx -e stderr -p "$OUTSIDE_DIR" -c partner.conf
    outside_daemon resolver dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --log-queries \
        --bind-interfaces --listen-address="$OUTSIDE_RESOLVER" --local=/#/ \
        --host-record="$OUTSIDE_REGISTRY,partner.outside.test,$OUTSIDE_SERVER"
    outside_registry_request --retry 60 --retry-delay 1 --retry-connrefused --no-show-error "https://$OUTSIDE_REGISTRY/v2/"
}

# The subshell keeps the process out of the caller's jobs, for which a bare `wait` would wait.
outside_daemon() { # NAME COMMAND...
    (in_world "${@:2}" &) &> "$OUTSIDE_DIR/$1.log" < /dev/null
}

outside_registry_request() { # CURL_ARGUMENT...
    in_world curl -fsS -o /dev/null --max-time 120 --noproxy '*' --cacert "$OUTSIDE_CA" \
        --resolve "$OUTSIDE_REGISTRY:443:$OUTSIDE_SERVER" "$@"
}

# Builds nginx:1 and postgres:1 from Debian's files, and pushes them to the registry.
outside_push_images() {
    "$OUTSIDE_SOURCES/nginx-image" "$(command -v nginx)" "$OUTSIDE_DIR/nginx.tar"
    "$OUTSIDE_SOURCES/../postgres-image" "$(outside_postgres)" "$OUTSIDE_DIR/postgres.tar"
    outside_push nginx
    outside_push postgres
}

outside_push() { # NAME
    local files=$OUTSIDE_DIR/$1 type=application/vnd.oci.image config layer
    mkdir "$files"
    tar -C "$files" -xf "$files.tar"
    gzip -1 "$files/layer.tar"
    config=$(outside_push_blob "$1" "$files/config.json" "$type.config.v1+json")
    layer=$(outside_push_blob "$1" "$files/layer.tar.gz" "$type.layer.v1.tar+gzip")
    outside_registry_request -X PUT -H "Content-Type: $type.manifest.v1+json" "https://$OUTSIDE_REGISTRY/v2/$1/manifests/1" \
        -d "{\"schemaVersion\": 2, \"mediaType\": \"$type.manifest.v1+json\", \"config\": $config, \"layers\": [$layer]}"
    rm -r "$files"
}

# Prints the blob's descriptor.
outside_push_blob() { # NAME FILE MEDIA_TYPE
    local digest upload
    digest=sha256:$(sha256sum "$2" | cut -d ' ' -f 1)
    upload=$(outside_registry_request -X POST -D - "https://$OUTSIDE_REGISTRY/v2/$1/blobs/uploads/" | tr -d '\r' | sed -n 's/^location: //Ip')
    outside_registry_request -T "$2" "$upload&digest=$digest" || return
    echo "{\"mediaType\": \"$3\", \"digest\": \"$digest\", \"size\": $(stat -c %s "$2")}"
}

# Prints the manifests of the site: statefulset/db, deployment/site and ingress/site, with its certificate.
outside_site_manifests() {
    cat "$OUTSIDE_SOURCES/site.yaml" - << END
---
apiVersion: v1
kind: Secret
metadata: {name: site-tls}
type: kubernetes.io/tls
data:
  tls.crt: $(base64 -w 0 "$OUTSIDE_DIR/$OUTSIDE_SITE.crt")
  tls.key: $(base64 -w 0 "$OUTSIDE_DIR/$OUTSIDE_SITE.key")
END
}

# Fetches a page of the site from port 443, and verifies the certificate. With `in_world`, the client is outside.
outside_fetch() { # ADDRESS PATH [in_world]
    "${@:3}" curl -fsS --max-time 20 --noproxy '*' --cacert "$OUTSIDE_CA" --resolve "$OUTSIDE_SITE:443:$1" "https://$OUTSIDE_SITE$2"
}
