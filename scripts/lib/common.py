"""Paths, subprocess helpers and local clusters for the Python scripts.

PINTLE names the binary (target/release/pintle), and PINTLE_TOOLS the directory that `make setup` fills.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, TextIO

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "pintle"
TOOLS = Path(os.environ.get("PINTLE_TOOLS") or CACHE / "tools")
PINTLE = os.environ.get("PINTLE") or str(ROOT / "target/release/pintle")
SETUP_KUBECTL = str(TOOLS / "sid/usr/bin/kubectl")
KUBECTL = shutil.which("kubectl") or SETUP_KUBECTL

# No traffic of a script's cluster may leave the machine. A released binary lacks --isolated, and is always isolated.
os.environ["PINTLE_CLUSTER_ISOLATED"] = "true"


def log(text: str, stream: TextIO = sys.stderr) -> None:
    """Prints a progress message, prefixed with the name of the script."""
    print(f"{Path(sys.argv[0]).name}: {text}", file=stream, flush=True)


def run(*command: str | Path, **options: Any) -> None:
    """Runs a command, and raises an exception if it fails. `options` are those of `subprocess.run`."""
    subprocess.run(command, check=True, **options)


def output(*command: str | Path, **options: Any) -> str:
    """Like `run`, but returns the command's standard output, unchanged."""
    return subprocess.check_output(command, text=True, **options)


def go(*arguments: str | Path, cwd: str | Path) -> None:
    """Runs Go without cgo, so that it builds static binaries and all scripts share its compiled packages."""
    run("go", *arguments, cwd=cwd, env={**os.environ, "CGO_ENABLED": "0"})


def run_isolated() -> None:
    """Restarts this script in a network namespace without a route outside, and returns there. Needs root."""
    if not os.environ.pop("PINTLE_SCRIPT_IS_ISOLATED", None):
        os.execve(ROOT / "scripts/lib/isolated", ["isolated", sys.executable, *sys.argv], {**os.environ, "PINTLE_SCRIPT_IS_ISOLATED": "1"})


class Cluster:
    """A local cluster, managed with `pintle cluster`. If you set PINTLE_HOME, do so before creating this object."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.directory = Path(os.environ.get("PINTLE_HOME") or Path.home() / ".local/share/pintle") / name
        self.kubeconfig = str(self.directory / "admin.kubeconfig")

    def command(self, *arguments: str, **options: Any) -> str:
        """Runs a subcommand of `pintle cluster`, and returns its standard output."""
        return output(PINTLE, "cluster", *arguments, "--name", self.name, **options)

    def up(self, *flags: str) -> str:
        """Starts the cluster on a free port without changing the user's kubeconfig."""
        return self.command("up", "--port", "0", "--no-kubeconfig", *flags)

    def down(self) -> str:
        return self.command("down")

    def configure_agents(self, settings: dict[str, str]) -> None:
        """Restarts each agent with other values for top-level keys of its configuration."""
        for node in self.state()["agents"]:
            self.command("kill", node["name"], "--signal", "TERM")
            config = self.directory / node["name"] / "config.yaml"
            for key, value in settings.items():
                text, count = re.subn(f"(?m)^{key}: .*", f"{key}: {value}", config.read_text())
                assert count == 1, f"{config} has no {key}"
                config.write_text(text)
            self.command("start", node["name"])

    def servers(self) -> dict[str, int]:
        """Returns the process ID of each server by its name."""
        names = [server["name"] for server in self.state()["servers"]]
        return {name: int((self.directory / name / "pid").read_text().split()[0]) for name in names}

    def status(self) -> dict[str, Any]:
        """Returns the live status of the servers and agents."""
        return json.loads(self.command("status", "-o", "json"))

    def state(self) -> dict[str, Any]:
        """Returns the layout that `up` saved: names, addresses and network namespaces."""
        return json.loads((self.directory / "cluster.json").read_text())
