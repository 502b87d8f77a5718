"""The workspace's test suites, and how to compile them.

A suite is what scripts/test runs in one process: a test binary ("store/unit", "raft/cluster"), or one module of the
black-box binary ("tests/slice").
"""

import json
import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent.parent
# Cargo resolves the features of dependencies for the selected packages, and compiles a dependency again for another set.
# This package enables them all. It has no library, so selecting it beside `--lib` adds nothing to compile.
FEATURE_ANCHOR = "pintle"
# The test target whose tests start `pintle` and `pintle-jepsen`. Cargo does not know of that dependency.
BLACK_BOX = "blackbox"


class UsageError(Exception):
    pass


class CompileError(Exception):
    """Cargo has failed, and has printed why."""


@dataclass(frozen=True)
class Suite:
    name: str
    package: str
    directory: Path
    kind: str
    target: str
    # The start of the names of its tests, if the binary has other suites too.
    prefix: str = ""

    @property
    def binary(self) -> tuple[Path, str, str]:
        return self.directory, self.kind, self.target


def black_box_modules(main: Path) -> list[str]:
    """The modules that `main` declares. Cargo would silently ignore any other file beside it."""
    modules = re.findall(r"^mod (\w+);$", main.read_text(), re.MULTILINE)
    for path in main.parent.iterdir():
        is_rust = path.suffix == ".rs" or any(path.glob("*.rs"))
        if is_rust and path != main and path.stem not in modules:
            raise UsageError(f"{path} would never run; add the line `mod {path.stem};` to {main}")
    return modules


def suites_of_target(package: dict[str, Any], target: dict[str, Any]) -> list[Suite]:
    directory = Path(package["manifest_path"]).parent
    kind = target["kind"][0]
    if target["name"] == BLACK_BOX:
        return [
            Suite(f"{directory.name}/{module}", package["name"], directory, kind, BLACK_BOX, f"{module}::")
            for module in black_box_modules(Path(target["src_path"]))
        ]

    suffix = target["name"] if kind == "test" else "unit"
    return [Suite(f"{directory.name}/{suffix}", package["name"], directory, kind, target["name"])]


def all_suites() -> list[Suite]:
    metadata = subprocess.check_output(["cargo", "metadata", "--format-version=1", "--no-deps"], cwd=ROOT)
    suites = []
    for package in json.loads(metadata)["packages"]:
        default_features = set(package["features"].get("default", []))
        for target in package["targets"]:
            if target["test"] and default_features.issuperset(target.get("required-features", [])):
                suites += suites_of_target(package, target)
    return suites


def cargo_commands(suites: list[Suite]) -> list[list[str]]:
    """The commands that compile only these. `--lib` applies to every selected package, so it needs its own."""
    commands = []
    test = ["scripts/cargo", "test", "--no-run"]

    libraries = {f"--package={suite.package}" for suite in suites if suite.kind == "lib"}
    if libraries:
        commands.append([*test, "--lib", f"--package={FEATURE_ANCHOR}", *sorted(libraries)])

    programs = {f"--bin={suite.target}" for suite in suites if suite.kind == "bin"}
    if programs:
        commands.append([*test, "--workspace", *sorted(programs)])

    integration = sorted({f"--test={suite.target}" for suite in suites if suite.kind == "test"})
    if any(suite.target == BLACK_BOX for suite in suites):
        commands.append(["scripts/build", "--workspace", "--bins", *integration])
    elif integration:
        packages = {f"--package={suite.package}" for suite in suites if suite.kind == "test"}
        commands.append(["scripts/build", f"--package={FEATURE_ANCHOR}", *sorted(packages), *integration])
    return commands


def check_location(binary: Path) -> None:
    """With a target triple, cargo builds elsewhere, and the tests would start whichever pintle was built before."""
    target = Path(os.environ["CARGO_TARGET_DIR"])
    below_target = [directory for directory in binary.parents if not target.is_relative_to(directory)]
    if any("-linux-" in directory.name for directory in below_target):
        raise UsageError(f"cargo has built {binary}; unset CARGO_BUILD_TARGET and cargo's build.target")


def compile_suites(suites: list[Suite], whole_workspace: bool) -> dict[Suite, Path]:
    """Returns the test binary of each suite."""
    commands = cargo_commands(suites)
    if whole_workspace:
        commands = [["scripts/build", "--workspace", "--bins", "--tests", "--keep-going"]]

    binaries = {}
    for command in commands:
        options = ["--locked", "--message-format=json-render-diagnostics"]
        cargo = subprocess.run([*command, *options], cwd=ROOT, stdout=subprocess.PIPE, check=False)
        if cargo.returncode != 0:
            raise CompileError

        for message in map(json.loads, cargo.stdout.splitlines()):
            if message.get("executable") and message["profile"]["test"]:
                check_location(Path(message["executable"]))
                target = message["target"]
                directory = Path(message["manifest_path"]).parent
                binaries[directory, target["kind"][0], target["name"]] = Path(message["executable"])
    return {suite: binaries[suite.binary] for suite in suites}
