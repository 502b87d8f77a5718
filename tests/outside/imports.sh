# shellcheck shell=bash
# `pintle images import` with each kind of input.

imports() { # EXPECTED_NAME ARGUMENT...
    local printed
    printed=$(pintle images import "${@:2}" 2> "$WORK/errors") || fail "import ${*:2}: $(cat "$WORK/errors")"
    [[ $printed =~ ^$1$ ]] || fail "import ${*:2}: expected $1, got: $printed"
    prints "w1 +$1 .*w2 +$1 " pintle images list
}

# Replaces the annotations of the image in the directory `oci`.
annotate() { sed -i -E "s|\"annotations\":\{[^}]*\}|\"annotations\":{$1}|" oci/index.json; }

cd "$WORK" || exit
up --servers 1 --isolated
ctr --address /run/pintle-*/default/w1/containerd/containerd.sock --namespace k8s.io images export oci.tar pintle.local/busybox:1
"$OUTSIDE_SOURCES/nginx-image" "$(command -v nginx)" docker.tar

step "files, pipes and compressed archives"
imports pintle.local/nginx:1 docker.tar
gzip -1 < docker.tar | imports docker.io/library/piped:dev - --tag piped:dev
imports a.test/fifo:1 <(cat oci.tar) --tag a.test/fifo:1
digest=sha256:$(sha256sum < docker.tar | cut -d " " -f 1)
prints "a.test/pinned@$digest" pintle images import oci.tar --tag "a.test/pinned:1@$digest"
for compress in gzip zstd xz bzip2; do
    command -v "$compress" > /dev/null || { echo "skipped: $compress is not installed" && continue; }
    "$compress" -1 < oci.tar > compressed
    imports "a.test/$compress:1" compressed --tag "a.test/$compress:1"
done

step "OCI directories with a short name, with only a tag, and without a name"
mkdir oci
tar -C oci -xf oci.tar
annotate '"org.opencontainers.image.ref.name":"short:dev"'
imports docker.io/library/short:dev oci
annotate '"org.opencontainers.image.ref.name":"v1"'
imports 'docker.io/library/import-[0-9-]+:v1' oci
prints 'only the tag "v1"' cat errors
annotate ''
imports 'docker.io/library/import-[0-9-]+:[0-9a-f]{12}' oci
prints 'has no name' cat errors

step "a second import under a name replaces its image"
imports a.test/fifo:1 docker.tar --tag a.test/fifo:1
start_pod replaced a.test/fifo:1 --image-pull-policy Never
prints 'nginx version' kubectl exec replaced -- nginx -v

step "pods run the imported images"
start_pod short short:dev --image-pull-policy Never
start_pod piped piped:dev --image-pull-policy Never

step "bad input"
mkdir foreign
tar -C foreign -xf docker.tar
sed -i -E 's/"architecture": "[^"]*"/"architecture": "mips"/' foreign/config.json
fails_with 'built for Linux on|no match for platform' pintle images import <(tar -C foreign -c .) --tag foreign
if is_long; then
    fails_with 'built for Linux on|no match for platform' pintle images import <(tar -C foreign -c .) --tag piped:dev
fi
fails_with 'docker save app:dev' pintle images import app:dev
fails_with 'is empty' pintle images import - < /dev/null
fails_with 'is truncated' pintle images import <(head -c 100000 docker.tar)
fails_with 'no file oci-layout' pintle images import oci/blobs
