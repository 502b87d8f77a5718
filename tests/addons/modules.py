"""The add-ons' Go modules. Each is built with its own dependencies, and also supplies its manifests."""

import json
import shutil
from dataclasses import dataclass
from pathlib import Path

from common import TOOLS, go, log, output, run

WORK = TOOLS / "addons"


@dataclass(frozen=True)
class Module:
    path: str
    version: str
    # The package of each program, by the program's name.
    programs: dict[str, str]
    # Directories that are modules of their own, and so are missing from this module's archive.
    nested: tuple[str, ...] = ()
    # Optional packages, whose imports are removed from main.go.
    without: tuple[str, ...] = ()
    # Other versions of its dependencies, as MODULE@VERSION, for those that not every module proxy has.
    pinned: tuple[str, ...] = ()

    @property
    def directory(self) -> Path:
        return WORK / f"{self.path.replace('/', '_')}@{self.version}"

    def program(self, name: str) -> Path:
        return self.directory / "built" / name

    def build(self) -> None:
        """Builds the programs that are missing."""
        missing = {name: package for name, package in self.programs.items() if not self.program(name).exists()}
        for part in ("", *self.nested) if missing else ():
            found = json.loads(output("go", "mod", "download", "-json", f"{Path(self.path, part)}@{self.version}", cwd="/"))
            shutil.copytree(found["Dir"], self.directory / part, dirs_exist_ok=True)
            run("chmod", "-R", "u+w", self.directory)
        for package in self.without if missing else ():
            main = self.directory / "main.go"
            main.write_text(main.read_text().replace(f'_ "{self.path}/{package}"', ""))
        for dependency in self.pinned if missing else ():
            go("mod", "edit", f"-replace={dependency.split('@')[0]}={dependency}", cwd=self.directory)
        for name, package in missing.items():
            log(f"building {name} of {self.path}; this takes several minutes")
            go("build", "-mod=mod", "-ldflags", "-s -w", "-o", self.program(name), package, cwd=self.directory)


METRICS_SERVER = Module("sigs.k8s.io/metrics-server", "v0.8.1", {"metrics-server": "./cmd/metrics-server"})
KUBE_STATE_METRICS = Module("k8s.io/kube-state-metrics/v2", "v2.20.0", {"kube-state-metrics": "."})
# The backend for Tencent's cloud needs an SDK that not every module proxy has, and the UDP backend needs cgo.
FLANNEL = Module("github.com/flannel-io/flannel", "v0.28.10", {"flanneld": "."}, without=("pkg/backend/tencentvpc", "pkg/backend/udp"))
CLOUDNATIVE_PG = Module("github.com/cloudnative-pg/cloudnative-pg", "v1.30.2", {"manager": "./cmd/manager"})
# Since 1.12, the programs are modules that are not published.
CERT_MANAGER = Module("github.com/cert-manager/cert-manager", "v1.11.5", {name: f"./cmd/{name}" for name in ("controller", "webhook", "cainjector")})
FLUX_SOURCE = Module("github.com/fluxcd/source-controller", "v1.9.6", {"source-controller": "."}, ("api",), pinned=("github.com/fluxcd/pkg/artifact@v0.18.0",))
FLUX_KUSTOMIZE = Module("github.com/fluxcd/kustomize-controller", "v1.9.6", {"kustomize-controller": "."}, ("api",))
VELERO = Module("github.com/vmware-tanzu/velero", "v1.18.3", {name: f"./cmd/{name}" for name in ("velero", "velero-restore-helper")}, pinned=("k8s.io/cli-runtime@v0.33.4",))
VELERO_AWS = Module("github.com/vmware-tanzu/velero-plugin-for-aws", "v1.14.3", {"velero-plugin-for-aws": "./velero-plugin-for-aws", "cp-plugin": "./hack/cp-plugin"})
