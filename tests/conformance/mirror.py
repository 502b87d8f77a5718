"""A registry mirror that serves the archives of images.py, for tests that always pull. Nodes use no other registry."""

import glob
import hashlib
import http.server
import json
import os
import re
import tarfile
import threading

MANIFEST = "application/vnd.oci.image.manifest.v1+json"
# The registries whose images the archives stand in for.
REGISTRIES = ("registry.k8s.io", "docker.io")


def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


def index(directory):
    """Manifests by `name:tag` and by digest, and the location of each blob: file, offset, size."""
    manifests, blobs = {}, {}
    for path in glob.glob(os.path.join(directory, "*.image.tar")):
        with tarfile.open(path) as archive:

            def blob(name, kind):
                member, key = archive.getmember(name), "sha256:" + name.split(".")[0]
                blobs[key] = (path, member.offset_data, member.size)
                return {"mediaType": "application/vnd.oci.image." + kind, "digest": key, "size": member.size}

            (image,) = json.load(archive.extractfile("manifest.json"))
            layers = [blob(layer, "layer.v1.tar") for layer in image["Layers"]]
            document = {"schemaVersion": 2, "mediaType": MANIFEST, "config": blob(image["Config"], "config.v1+json"), "layers": layers}
        text = json.dumps(document).encode()
        manifests.update({key: text for key in [digest(text), *(tag.split("/", 1)[1] for tag in image["RepoTags"])]})
    return manifests, blobs


def serve(directory, address):
    """Serves at a free port of `address` until the process ends; returns the URL."""
    manifests, blobs = index(directory)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            request = re.fullmatch(r"/v2/(.+)/(manifests|blobs)/([^/?]+)(\?.*)?", self.path)
            name, kind, key = request.groups()[:3] if request else ("", "", "")
            text = manifests.get(key) or manifests.get(f"{name}:{key}")
            if kind == "manifests" and text:
                if self.head(MANIFEST, digest(text), len(text)):
                    self.wfile.write(text)
            elif kind == "blobs" and key in blobs:
                path, offset, size = blobs[key]
                if self.head("application/octet-stream", key, size):
                    with open(path, "rb") as file:
                        self.connection.sendfile(file, offset, size)
            else:
                self.send_error(404)

        do_HEAD = do_GET

        def head(self, kind, key, size):
            self.send_response(200)
            for header in (("Content-Type", kind), ("Docker-Content-Digest", key), ("Content-Length", str(size))):
                self.send_header(*header)
            self.end_headers()
            return self.command == "GET"

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer((address, 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://{address}:{server.server_port}"


def announce(url, settings):
    """Configures `url` as the mirror in a node's containerd `certs.d` directory."""
    if os.path.islink(settings):
        os.remove(settings)
    for registry in REGISTRIES:
        os.makedirs(os.path.join(settings, registry), exist_ok=True)
        with open(os.path.join(settings, registry, "hosts.toml"), "w") as file:
            file.write(f'server = "{url}"\n\n[host."{url}"]\n  capabilities = ["pull", "resolve"]\n')
