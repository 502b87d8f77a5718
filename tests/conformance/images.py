#!/usr/bin/env python3
"""Makes stand-ins for the images of the official conformance suite, as archives for `pintle images import`.

Usage: images.py WORK PROGRAMS SUITE
  WORK      a directory with the Debian root `rootfs`; the archives `*.image.tar` appear in it
  PROGRAMS  a directory with the programs that images run, built: agnhost, boom-server, coredns, etcd, nnp, sample-apiserver,
            socket-proxy
  SUITE     the module's source, whose files some images hold

The published images cannot be had without their registry. These behave alike for what the tests look at. Not made:
resource-consumer.
"""

import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile

E2E = "registry.k8s.io/e2e-test-images/"
ENVIRONMENT = ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]
# Tests compare the words of busybox's shell. But Debian's drops variables whose names have dashes, which other tests print: bash keeps those.
SHELL = b"""#!/bin/bash
shell=/bin/busybox
while IFS= read -r -d '' -u 9 variable; do
    [[ ${variable%%=*} =~ ^[A-Za-z_][A-Za-z0-9_]*$ ]] || shell=/bin/bash
done 9< /proc/self/environ
exec -a /bin/sh $shell "$@"
"""
LEFT_OUT = ("proc/", "sys/", "dev/", "var/cache/apt", "var/lib/apt", "usr/share/doc", "usr/share/locale")


def add(archive, name, data=b"", mode=0o755, kind=tarfile.REGTYPE, link=""):
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode, entry.type, entry.linkname = len(data), mode, kind, link
    archive.addfile(entry, io.BytesIO(data) if data else None)


def read(*path):
    with open(os.path.join(*path), "rb") as file:
        return file.read()


def applets() -> list[str]:
    names = subprocess.run(["/bin/busybox", "--list"], capture_output=True, text=True, check=True).stdout.split()
    return [name for name in names if name != "busybox"]


class Maker:
    def __init__(self, work):
        self.work = os.path.abspath(work)

    def layer(self, name, fill):
        """A layer made once: its path and hash."""
        path = os.path.join(self.work, name + ".layer.tar")
        if not os.path.exists(path):
            with tarfile.open(path + ".new", "w") as archive:
                fill(archive)
            os.rename(path + ".new", path)
        with open(path, "rb") as file:
            return path, hashlib.file_digest(file, "sha256").hexdigest()

    def image(self, name, tags, layers, config):
        document = {
            "architecture": "amd64",
            "os": "linux",
            "config": {"Env": ENVIRONMENT, **config},
            "rootfs": {"type": "layers", "diff_ids": ["sha256:" + digest for _, digest in layers]},
            "history": [{"created_by": "pintle"} for _ in layers],
        }
        text = json.dumps(document).encode()
        head = hashlib.sha256(text).hexdigest() + ".json"
        manifest = [{"Config": head, "RepoTags": tags, "Layers": [digest + ".tar" for _, digest in layers]}]
        with tarfile.open(os.path.join(self.work, name + ".image.tar"), "w") as archive:
            add(archive, head, text, 0o644)
            for path, digest in layers:
                archive.add(path, digest + ".tar")
            add(archive, "manifest.json", json.dumps(manifest).encode(), 0o644)


def debian(work):
    def fill(archive):
        wanted = lambda entry: None if entry.name.startswith(LEFT_OUT) else entry
        archive.add(os.path.join(work, "rootfs"), "", filter=wanted)

    return fill


def agnhost(work, program, suite):
    def fill(archive):
        add(archive, "agnhost", read(program))
        add(archive, "coredns", read(os.path.dirname(program), "coredns"))
        add(archive, "agnhost-2", kind=tarfile.SYMTYPE, link="agnhost")
        add(archive, "uploads", kind=tarfile.DIRTYPE, mode=0o777)
        for file in ("localhost.crt", "localhost.key"):
            add(archive, file, read(suite, "agnhost/porter", file), 0o644)
        users = read(work, "rootfs/etc/passwd") + b"user-defined-in-image:x:1000:1000::/home:/bin/sh\n"
        groups = b"user-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\n"
        add(archive, "etc/passwd", users, 0o644)
        add(archive, "etc/group", read(work, "rootfs/etc/group") + groups, 0o644)
        # The published image is Alpine's, whose busybox has `netstat` and more.
        add(archive, "usr/local/bin/busybox", read("/bin/busybox"))
        for applet in applets():
            if not any(os.path.lexists(os.path.join(work, "rootfs/usr", directory, applet)) for directory in ("bin", "sbin")):
                add(archive, "usr/local/bin/" + applet, kind=tarfile.SYMTYPE, link="busybox")

    return fill


def pages(directory, files):
    def fill(archive):
        for file in files:
            add(archive, file, read(directory, file), 0o644)
        # The test of image volumes looks for these words.
        add(archive, "etc/os-release", b'NAME="Debian, in place of Alpine Linux"\n', 0o644)

    return fill


def nginx(archive):
    for directory in ("var/www/html", "usr/share/nginx/html"):
        add(archive, directory + "/index.html", b"<title>Welcome to nginx!</title>\n", 0o644)


def busybox(work):
    def fill(archive):
        for directory in ("bin", "etc", "root", "usr", "usr/bin", "var", "home"):
            add(archive, directory, kind=tarfile.DIRTYPE)
        add(archive, "tmp", kind=tarfile.DIRTYPE, mode=0o1777)
        add(archive, "bin/busybox", read("/bin/busybox"))
        for applet in applets():
            if applet != "sh":
                add(archive, "bin/" + applet, kind=tarfile.SYMTYPE, link="busybox")
        add(archive, "bin/bash", read(work, "rootfs/bin/bash-static"))
        add(archive, "bin/sh", SHELL)
        add(archive, "etc/passwd", b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n", 0o644)
        add(archive, "etc/group", b"root:x:0:\n", 0o644)

    return fill


def program(path, target, mode):
    """A program alone, with room for what it writes."""

    def fill(archive):
        add(archive, "tmp", kind=tarfile.DIRTYPE, mode=0o1777)
        add(archive, target, read(path), mode)

    return fill


def main():
    work, programs, suite = sys.argv[1], sys.argv[2], os.path.join(sys.argv[3], "test/images")
    maker = Maker(work)
    base = maker.layer("debian", debian(work))
    helper_program = os.path.join(programs, "agnhost")
    helper = maker.layer("agnhost", agnhost(work, helper_program, suite))
    served = {"Entrypoint": ["/agnhost"], "Cmd": ["pause"], "ExposedPorts": {"80/tcp": {}, "8080/tcp": {}}}
    tags = [E2E + "agnhost:2.66.1", E2E + "agnhost:2.55", E2E + "glibc-dns-testing:2.1.1"]
    maker.image("agnhost", tags, [base, helper], served)
    maker.image("iptables", ["registry.k8s.io/build-image/distroless-iptables:v0.9.9"], [base], {"Cmd": ["sh"]})
    for name in ("kitten", "nautilus"):
        directory = os.path.join(suite, name, "html")
        layer = maker.layer(name, pages(directory, sorted(os.listdir(directory))))
        maker.image(name, [E2E + name + ":1.8"], [base, helper, layer], {**served, "Cmd": ["test-webserver"]})
    tags = [E2E + "nginx:1.27.0-2", E2E + "nginx:1.28.0-2", "docker.io/library/nginx:latest"]
    start = {"Cmd": ["nginx", "-g", "daemon off;"], "ExposedPorts": {"80/tcp": {}}}
    maker.image("nginx", tags, [base, maker.layer("nginx", nginx)], start)
    tags = [E2E + "busybox:1.37.0-2", "docker.io/library/busybox:latest", "docker.io/library/busybox:1.36"]
    shell = maker.layer("busybox", busybox(work))
    maker.image("busybox", tags, [shell], {"Cmd": ["sh"]})
    proxy = maker.layer("socket-proxy", program(os.path.join(programs, "socket-proxy"), "hostpathplugin", 0o755))
    maker.image("hostpathplugin", ["registry.k8s.io/sig-storage/hostpathplugin:v1.17.1"], [shell, proxy], {"Cmd": ["sh"]})
    maker.image("nonroot", [E2E + "nonroot:1.5"], [shell], {"Cmd": ["sh"], "User": "1234"})
    tags = ["registry.k8s.io/pause:3.10.2", "registry.k8s.io/pause:3.10.1"]
    pause = maker.layer("pause", lambda archive: add(archive, "agnhost", read(helper_program)))
    maker.image("pause", tags, [pause], {"Entrypoint": ["/agnhost", "pause"]})
    for name, tags, target, start, mode in (
        ("sample-apiserver", [E2E + "sample-apiserver:1.29.2"], "sample-apiserver", "Entrypoint", 0o755),
        ("boom-server", [E2E + "regression-issue-74839:1.5"], "regression-issue-74839", "Entrypoint", 0o755),
        ("etcd", ["registry.k8s.io/etcd:3.7.0-0"], "usr/local/bin/etcd", "Cmd", 0o755),
        ("nnp", [E2E + "nonewprivs:1.4"], "usr/local/bin/nnp", "Cmd", 0o6755),
    ):
        layer = maker.layer(name, program(os.path.join(programs, name), target, mode))
        maker.image(name, tags, [layer], {start: ["/" + target]})


if __name__ == "__main__":
    main()
