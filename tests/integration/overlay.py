"""Builds upstream's integration tests into one binary, with their calls redirected to the package `hook`.

Only copies of the test packages are edited, so all other compiled packages are shared with the other suites.
Edits keep line numbers: a failure's position is valid in upstream's source.
"""

import json
import re
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

from common import ROOT, TOOLS, go, output

CONTROLLER_PACKAGES = """
    job cronjob daemonset deployment disruption endpoints endpointslice garbagecollector namespace node podautoscaler podgc
    quota replicaset replicationcontroller statefulset ttlcontroller volume
""".split()
PACKAGES = CONTROLLER_PACKAGES + "auth serviceaccount evictions pods service certificates".split()

MODULE = ROOT / "tests/conformance"
IMPORT_PATH = "pintle/conformance"
BUILD = TOOLS / "integration"
SOURCES = BUILD / "src"
BINARY = BUILD / "tests"
INDEX = BUILD / "tests.json"


class Edit(NamedTuple):
    # Regular expressions, for the package's name and for its source.
    package: str
    pattern: str
    replacement: str


def return_at_once(package: str, function: str, values: str = "") -> Edit:
    return Edit(package, rf"^func {function}\(.*\{{$", rf"\g<0> return {values};")


EDITS = [
    # Servers and controllers. The first edits mention the replaced function, so that its import stays in use.
    Edit(".*", r"\b\w*apiservertesting\.StartTestServerOrDie\b", r"hook.Replace(\g<0>, hook.StartWithFlags)"),
    Edit(".*", r"\bframework\.StartTestServer\b", r"hook.Replace(\g<0>, hook.StartWithSetup)"),
    Edit(".*", r'"k8s.io/kubernetes/test/integration/util"', f'"{IMPORT_PATH}/util"'),
    Edit("auth", r'"k8s.io/kubernetes/cmd/kube-controller-manager/app/testing"', f'"{IMPORT_PATH}/hook"'),
    Edit("auth", r"(controllermanagertesting)\.StartTestServerOrDie", r"\1.StartManager"),
    Edit(".*", r"\bgo (?!\w*Informer\b)([\w.]+)\.Run\(", r"hook.Run(\1, "),
    Edit(".*", r"hook\.Run\(.*\)$(?!\s*hook\.Run)", r"\g<0>; hook.Apply()"),
    Edit(".*", r"\bgo \w+\.Sync\(", "hook.Ignore("),
    # This test builds upstream's RBAC authorizer on etcd. pintle's own takes its place.
    return_at_once("auth", "newRBACAuthorizer", "config.ControlPlane.Generic.Authorization.Authorizer, nil"),
    # Two tests predict the name of a revision, in order to provoke a collision.
    Edit("daemonset", r"\bcontroller\.ComputeHash\b", r"hook.Replace(\g<0>, hook.RevisionHash)"),
    # The issuer of tokens, which is also the API's audience, is no setting of pintle.
    Edit("auth", r'(?<=const iss = )".*"|(?<=[{\[ ])"api"(?=[}\]])', '"https://kubernetes.default.svc.cluster.local"'),
    # Assertions on upstream's metrics and latency annotations, and on the memory of its garbage collector. All others of these tests remain.
    return_at_once("job", "validateCounterMetric"),
    return_at_once("auth", "resetAllMetrics"),
    return_at_once("auth", "assertImpersonationMetrics"),
    return_at_once("auth", "ValidatePluginMetrics"),
    Edit("auth", r"\bif (?=!skipLatency\b)", "if false && "),
    Edit("certificates", r"(?<=gotMetricStrings\); )diff", "false && diff"),
    Edit("garbagecollector", r"\bif (?=!?[\w.]+\.(GraphHasUID|IsSynced)\()", "if false && "),
    Edit("garbagecollector", r"\breturn (?=!?[\w.]+\.(GraphHasUID|IsSynced)\()", "return hook.Pause() || "),
    # These tests shorten a controller's delays. pintle keeps the defaults, so the tests expect those, and wait longer.
    return_at_once("job", "setDurationDuringTest", "func() {}"),
    Edit("podgc", r"time\.Second\*15\b", "wait.ForeverTestTimeout"),
    Edit("job", r"(?<=waitInterval, )time\.Second\*5\b", "wait.ForeverTestTimeout"),
    # These steps race with the controller, and count on its being slow: a cleanup that never ends if a pod is replaced,
    # and an update that conflicts with the first status.
    Edit("job", r"\bif err := cleanUp\(", r"hook.StopAll(); \g<0>"),
    Edit("job", r"\b_, err = .*\.Update\(ctx, job,", r'job.ResourceVersion = ""; \g<0>'),
    # One step of this test waits for a fake provisioner in upstream's controller.
    Edit("volume", r"\bwaitForPersistentVolumeClaimPhase(?=\(testClient, pvcRetro)", "hook.Ignore"),
    # pintle serves HEAD like GET, and needs no permission for /healthz (docs/reference/compatibility.md).
    Edit("auth", r'\{"HEAD", .*Code405\},', ""),
    Edit("auth", r'\{"GET", "/healthz", .*Code200\},', ""),
]


def build() -> None:
    """Writes BINARY and INDEX. Go's cache makes this quick when nothing has changed."""
    module = json.loads(output("go", "mod", "download", "-json", "k8s.io/kubernetes", cwd=MODULE))
    upstream = Path(module["Dir"]) / "test/integration"
    if SOURCES.exists():
        shutil.rmtree(SOURCES)
    shutil.copytree(Path(__file__).parent / "hook", SOURCES / "hook")
    for name in ("go.mod", "go.sum"):
        shutil.copy(MODULE / name, SOURCES)

    unused = set(EDITS)
    copy_package(upstream / "util", unused)
    tests = {package: copy_package(upstream / package, unused) for package in PACKAGES}
    if unused:
        sys.exit(f"upstream's tests have changed; these edits match nothing: {[edit.pattern for edit in unused]}")

    (SOURCES / "main.go").write_text(main_source(tests))
    go("build", f"-gcflags={IMPORT_PATH}/...=-N -l -dwarf=false", "-ldflags=-s -w", "-buildvcs=false", "-o", BINARY, cwd=SOURCES)
    INDEX.write_text(json.dumps([f"{package}/{test}" for package in tests for test in tests[package]]))


def copy_package(directory: Path, unused: set[Edit]) -> list[str]:
    """Copies a test package as an ordinary one, and returns the names of its tests."""
    target = SOURCES / directory.name
    target.mkdir()
    if (directory / "testdata").exists():
        (target / "testdata").symlink_to(directory / "testdata")

    tests = []
    for file in sorted(directory.glob("*.go")):
        source = file.read_text()
        for edit in EDITS:
            if re.fullmatch(edit.package, directory.name):
                source, count = re.subn(edit.pattern, edit.replacement, source, flags=re.MULTILINE)
                if count:
                    unused.discard(edit)
        if re.search(r"\bhook\.[A-Z]", source):
            source = re.sub(r"(?m)^package \w+$", rf'\g<0>; import "{IMPORT_PATH}/hook"', source, count=1)

        (target / file.name.replace("_test.go", "_cases.go")).write_text(f"//line {file.name}:1\n{source}")
        tests += re.findall(r"(?m)^func (Test\w+)\(\w+ \*testing\.T\)", source)
    return tests


def main_source(tests: dict[str, list[str]]) -> str:
    lines = ["package main", 'import "testing"']
    lines += [f'import {package} "{IMPORT_PATH}/{package}"' for package in ["hook", *tests]]
    lines.append("func main() { hook.Main(map[string][]testing.InternalTest{")
    for package, names in tests.items():
        lines += [f'"{package}": {{', *(f'{{"{name}", {package}.{name}}},' for name in names), "},"]
    return "\n".join([*lines, "})}", ""])
