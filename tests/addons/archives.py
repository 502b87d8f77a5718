"""Makes stand-ins for the add-ons' images: the real programs, on Debian. They have the names that the manifests use."""

import shutil
import tarfile
from collections.abc import Callable
from pathlib import Path

import images
import modules
import official
from common import log

WORK = modules.WORK / "images"
PACKAGES = "busybox,ca-certificates,curl,git,iproute2,iptables,openssl,postgresql"
DEBIAN = "docker.io/library/debian:12"
# CloudNativePG reads the major version from the tag.
POSTGRES = "docker.io/library/postgres:15.0"
NONROOT = "65532:65532"


def debian() -> tuple[str, str]:
    """The layer that all images share."""
    stamp = WORK / "packages"
    if not stamp.exists() or stamp.read_text() != PACKAGES:
        log("installing Debian for the images")
        shutil.rmtree(WORK, ignore_errors=True)
        official.debootstrap(str(WORK / "rootfs"), PACKAGES, str(WORK / "debootstrap.log"))
        stamp.write_text(PACKAGES)
    return images.Maker(WORK).layer("debian", images.debian(WORK))


def postgres_ids() -> tuple[int, int]:
    users = (line.split(":") for line in (WORK / "rootfs/etc/passwd").read_text().splitlines())
    return next((int(user[2]), int(user[3])) for user in users if user[0] == "postgres")


def base() -> Path:
    path = images.ENVIRONMENT[0] + ":/usr/lib/postgresql/15/bin"
    images.Maker(WORK).image("debian", [DEBIAN, POSTGRES], [debian()], {"Cmd": ["sleep", "infinity"], "Env": [path]})
    return WORK / "debian.image.tar"


def of(module: modules.Module, tag: str, files: dict[str, str], user: str = NONROOT, arguments: tuple[str, ...] = ()) -> Path:
    """Builds an image with the module's programs, which `files` gives by their path. The first is the entry point."""
    module.build()
    layer, name = debian(), tag.rsplit("/", 1)[1].replace(":", "-")
    maker = images.Maker(WORK)
    # The users of the real images have a home directory, in which Velero keeps its repository's configuration.
    config = {"Entrypoint": [next(iter(files)), *arguments], "User": user, "Env": [*images.ENVIRONMENT, "HOME=/tmp"]}
    maker.image(name, [tag], [layer, maker.layer(f"{name}-{module.version}", programs(module, files))], config)
    return WORK / f"{name}.image.tar"


def programs(module: modules.Module, files: dict[str, str]) -> Callable[[tarfile.TarFile], None]:
    def fill(archive: tarfile.TarFile) -> None:
        for path, program in files.items():
            images.add(archive, path.lstrip("/"), module.program(program).read_bytes())

    return fill
