"""Checks the agent's crates. Runs in the repository's root."""

import sys
from pathlib import Path

from filesystem_lint import exceptions
from filesystem_lint.calls import Graph
from filesystem_lint.items import Items
from filesystem_lint.rules import Blocking, Walking

# Crates with I/O that the agent calls. Calls are followed into them.
LIBRARIES = {
    "pintle_base": "base",
    "pintle_wire": "base/wire",
    "pintle_client": "client",
    "pintle_logs": "observability/logs",
}
AGENT = {"pintle_netlink": "node/netlink", "pintle_dataplane": "node/dataplane", "pintle_node": "node"}
# The module of the binary that starts the agent. It is read like a crate.
COMMAND = {"agent_command": Path("cmd/src/agent/mod.rs")}


def main() -> int:
    items = Items({crate: Path(folder, "src/lib.rs") for crate, folder in (LIBRARIES | AGENT).items()} | COMMAND)
    graph = Graph(items)
    functions = [function for function in items.functions if function.module[0] in (*AGENT, *COMMAND)]

    violations = Blocking(graph, exceptions.BLOCKING).check(functions)
    violations += Walking(graph, exceptions.WALKING).check(functions)
    for violation in violations:
        print(f"{violation.file}:{violation.line}: {violation.message}")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
