"""The measurements of `make benchmarks`, and their settings. Pure."""

from collections.abc import Callable
from dataclasses import dataclass, field

import outputs

ISOLATED = "scripts/lib/isolated"
SCRIPTS = "tools/bench/scripts"
# /tmp may be in memory.
ON_DISK = {"TMPDIR": "/var/tmp"}


@dataclass(frozen=True)
class Settings:
    """The page's description of the method takes its numbers from here."""

    runs: int = 3
    store_seconds: float = 2
    api_seconds: float = 3
    store_scale: float = 1
    large_store_scale: float = 10
    restart_keys: int = 1_000_000
    kills: int = 9
    rounds: int = 2
    settle_seconds: int = 60
    idle_seconds: int = 120
    latency_seconds: int = 20
    rest_seconds: int = 60
    # Nodes, pods, and the expected minutes.
    clusters: tuple[tuple[int, int, float], ...] = ((10, 100, 1.5), (100, 1000, 2), (1000, 10_000, 4.5), (5000, 50_000, 90))


# Only to try the commands.
QUICK = Settings(
    runs=1, store_seconds=0.2, api_seconds=0.3, store_scale=0.05, large_store_scale=0.1, restart_keys=2000, kills=1, rounds=1,
    settle_seconds=2, idle_seconds=5, latency_seconds=2, rest_seconds=3, clusters=((10, 100, 1),),
)


@dataclass(frozen=True)
class Step:
    name: str
    # On two cores, with the default settings.
    minutes: float
    # {pintle} and {etcd} stand for those binaries, and {out} for the step's directory.
    command: list[str]
    read: Callable[[str], object]
    # A pattern for the file with the results, in the step's directory.
    output: str = "stdout"
    environment: dict[str, str] = field(default_factory=dict)
    exit_codes: tuple[int, ...] = (0,)


def all_steps(settings: Settings) -> list[Step]:
    clients = f"{SCRIPTS}/bench-clients"
    store = [clients, "store", f"-runs={settings.runs}", f"-time={settings.store_seconds}s"]
    # Each deletion of the prefix would need all its keys to be written again.
    large_rows = "-only=1 MB: count|1 kB: (count|limit|hashkv|watch)"
    recovery = [
        ISOLATED, "{pintle}", "bench", "store", "--against={etcd}", "--only=restart,failover", "--members=1", "--timings=100/1000",
        f"--keys={settings.restart_keys}", f"--runs={settings.runs}", f"--kills={settings.kills}", "--json={out}/results.json",
    ]
    idle = [f"{SCRIPTS}/bench-idle", f"--settle={settings.settle_seconds}", f"--seconds={settings.idle_seconds}"]
    drill = ON_DISK | {"ROUNDS": str(settings.rounds), "FAULTS": ",".join(outputs.FAULTS), "OUT": "{out}"}
    power_cuts = ["tests/availability/run", "--systems=pintle", "--rows=recovery", "--rounds=1", "--out={out}"]
    return [
        Step("store", 7, [*store, f"-scale={settings.store_scale}"], outputs.workloads),
        Step("store-large", 6, [*store, f"-scale={settings.large_store_scale}", large_rows], outputs.workloads),
        Step("store-recovery", 4, recovery, outputs.store_recovery, "results.json", ON_DISK),
        Step("api", 2.5, [clients, "api", f"-runs={settings.runs}", f"-time={settings.api_seconds}s"], outputs.workloads),
        Step("idle", 3.5, idle, outputs.idle),
        Step("takeover", 8, ["tests/drill/run"], outputs.takeovers, "pintle/verdict.json", drill),
        # Its codes 1 and 3 judge the figures, which are published in any case.
        Step("power-cut", 4, power_cuts, outputs.power_cuts, "pintle/recovery/*/result.json", exit_codes=(0, 1, 3)),
        *(cluster_step(settings, *size) for size in settings.clusters),
    ]


def cluster_step(settings: Settings, nodes: int, pods: int, minutes: float) -> Step:
    numbers = {
        "SERVERS": 3, "KILLS": 0, "RECORDS": 1, "NODES": nodes, "PODS": pods,
        "LATENCY_SECONDS": settings.latency_seconds, "REST_SECONDS": settings.rest_seconds,
    }
    environment = ON_DISK | {name: str(value) for name, value in numbers.items()}
    return Step(f"cluster-{nodes}", minutes, [ISOLATED, f"{SCRIPTS}/bench-scale"], outputs.cluster, environment=environment)
