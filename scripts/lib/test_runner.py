"""Selects, compiles and runs test suites for scripts/test, which describes the settings."""

import hashlib
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed, wait
from dataclasses import dataclass
from pathlib import Path

from suites import ROOT, CompileError, Suite, UsageError, all_suites, compile_suites

TARGET = Path(os.environ["CARGO_TARGET_DIR"])
DURATIONS = TARGET / "tests.json"
# The suites that an unfinished `make test-all` has passed. The Makefile removes the file at the end.
PROGRESS = TARGET / "test-all.json"
# These measure rates, which another suite would distort, or need both cores of a small machine for their clusters.
ALONE = {
    "tests/conformance",
    "tests/hostile",
    "tests/jepsen_operations",
    "tests/operations",
    "tests/readme",
    "tests/slice",
    "tests/store_fair",
}
SHOWN_OUTPUT_CHARACTERS = 60_000


@dataclass(frozen=True)
class Job:
    suite: Suite
    binary: Path
    tests: list[str]
    is_whole_binary: bool

    def fingerprint(self) -> str:
        """Changes when the suite, or a program that it may start, is compiled again."""
        pintle = Path(os.environ["PINTLE_BINARY"])
        files = [self.binary, pintle, pintle.with_name("pintle-jepsen")] if self.suite.prefix else [self.binary]
        times = [file.stat().st_mtime_ns for file in files if file.exists()]
        return f"{self.suite.name} {self.binary} {times}"


@dataclass(frozen=True)
class Outcome:
    # Why the suite has failed; empty if it has passed.
    failure: str
    passed: int
    seconds: int
    output: str
    # Lines "TEST<tab>REASON".
    skips: list[str]


def long_tests() -> list[str]:
    path = ROOT / "tests/long.txt"
    lines = path.read_text().splitlines() if path.exists() else []
    return [line for line in lines if line and not line.startswith("#")]


def select(pattern: str, left_out: list[str]) -> list[Suite]:
    suites = all_suites()
    names = sorted({suite.name for suite in suites})
    for line in left_out:
        if line.split()[0] not in names:
            raise UsageError(f"tests/long.txt names no suite: {line}")

    try:
        selected = [suite for suite in suites if re.search(pattern, suite.name) and suite.name not in left_out]
    except re.error as error:
        raise UsageError(f"TEST_ONLY is not a regular expression: {error}") from error
    if not selected:
        raise UsageError(f"no suite matches {pattern}; there are: {' '.join(names)}")
    return selected


def list_tests(binary: Path) -> list[str]:
    listing = subprocess.check_output([binary, "--list", "--format=terse"], text=True)
    return [line.removesuffix(": test") for line in listing.splitlines() if line.endswith(": test")]


def check_every_test_has_a_suite(binaries: dict[Suite, Path], tests_of: dict[Path, list[str]]) -> None:
    """A test of the black-box binary that is in none of its suites would never run."""
    prefixes = tuple(suite.prefix for suite in all_suites() if suite.prefix)
    for binary in {binary for suite, binary in binaries.items() if suite.prefix}:
        for test in tests_of[binary]:
            if not test.startswith(prefixes):
                raise UsageError(f"{test} is in no suite; move it into a module that main.rs declares as `mod NAME;`")


def plan(binaries: dict[Suite, Path], wanted: str, left_out: list[str]) -> list[Job]:
    """A job for each suite that has tests to run."""
    tests_of = {binary: list_tests(binary) for binary in set(binaries.values())}
    check_every_test_has_a_suite(binaries, tests_of)

    jobs = []
    for suite, binary in binaries.items():
        excluded = [line.split()[1] for line in left_out if line.startswith(f"{suite.name} ")]
        tests = []
        for test in tests_of[binary]:
            name = test.removeprefix(suite.prefix)
            if test.startswith(suite.prefix) and wanted in name and not any(part in name for part in excluded):
                tests.append(test)
        if tests:
            jobs.append(Job(suite, binary, tests, is_whole_binary=tests == tests_of[binary]))
    return jobs


def run(job: Job) -> Outcome:
    began = time.monotonic()
    selection = [] if job.is_whole_binary else ["--exact", *job.tests]
    # A file, not a pipe: a process that a test leaves behind would keep a pipe open.
    with tempfile.TemporaryFile() as log, tempfile.NamedTemporaryFile("r") as skip_log:
        code = subprocess.call(
            [str(ROOT / "scripts/run-test"), str(job.binary), *selection],
            cwd=job.suite.directory,
            env=os.environ | {"PINTLE_SKIP_LOG": skip_log.name},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
        log.seek(0)
        output = log.read().decode(errors="replace")
        skips = skip_log.read().splitlines()

    for test, reason in re.findall(r"^test (.*) \.\.\. (ignored(?:, .*)?)$", output, re.MULTILINE):
        skips.append(f"{test}\t{reason}")
    skips = [line.removeprefix(job.suite.prefix) for line in skips]

    summaries = re.findall(r"^test result: ok\. (\d+) passed; 0 failed; (\d+) ignored", output, re.MULTILINE)
    passed, ignored = map(int, summaries[-1] if summaries else (0, 0))
    failure = ""
    if code != 0:
        failure = f"exit code {code}"
    elif passed + ignored != len(job.tests):
        failure = f"exited before all of its {len(job.tests)} tests had run"
    return Outcome(failure, passed, round(time.monotonic() - began), output, skips)


def run_check(command: str) -> bool:
    began = time.monotonic()
    ran = subprocess.run(shlex.split(command), cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    seconds = round(time.monotonic() - began)
    if ran.returncode != 0:
        print(f"FAILED  {seconds:4} s  {command}\n{ran.stdout.decode(errors='replace')}", flush=True)
        return False

    print(f"ok      {seconds:4} s  {command}", flush=True)
    return True


def report(suite: Suite, outcome: Outcome) -> None:
    if outcome.failure:
        print(f"FAILED  {outcome.seconds:4} s  {suite.name}, {outcome.failure}")
        print(outcome.output[-SHOWN_OUTPUT_CHARACTERS:], flush=True)
        return

    skipped = {line.split("\t")[0] for line in outcome.skips}
    note = f" ({len(skipped)} skipped)" if skipped else ""
    print(f"ok      {outcome.seconds:4} s  {suite.name}{note}: {outcome.passed} passed", flush=True)


def record_skips(suite: Suite, skips: list[str]) -> None:
    if skips:
        lines = "".join(f"{line}\n" for line in skips)
        subprocess.run([ROOT / "scripts/skips", "add", "test", suite.name], input=lines, text=True, check=True)


def record_time(part: str, began: float, code: int) -> None:
    # It exits with the code that it records.
    subprocess.call([ROOT / "scripts/part", "--took", part, str(round(time.monotonic() - began)), str(code)])


def read_json(path: Path) -> dict:
    try:
        return json.loads(path.read_text())
    except (FileNotFoundError, json.JSONDecodeError):
        return {}


def sources_digest() -> str | None:
    """A hash of the clone's files, because tests also read scripts, pages and data. None if git cannot list them."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    try:
        listing = subprocess.check_output(command, cwd=ROOT, stderr=subprocess.DEVNULL)
    except (FileNotFoundError, subprocess.CalledProcessError):
        return None

    digest = hashlib.sha256()
    for name in sorted(listing.split(b"\0")):
        path = ROOT / os.fsdecode(name)
        if path.is_file():
            digest.update(name + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def run_all(jobs: list[Job], sources: str | None) -> list[str]:
    """Returns the names of the suites that have failed. With `sources`, resumes a run that had the same ones."""
    durations = read_json(DURATIONS)
    passed = read_json(PROGRESS).get(sources, [])
    # Taken now: a binary that is compiled during the run has not been tested.
    fingerprints = {job.suite: job.fingerprint() for job in jobs}
    pending = []
    for job in jobs:
        if fingerprints[job.suite] in passed:
            print(f"ok              {job.suite.name}: passed in the last, unfinished run")
        else:
            pending.append(job)
    # A suite without a recorded duration counts as slow.
    pending.sort(key=lambda job: durations.get(job.suite.name, sys.maxsize), reverse=True)

    failed = []
    cores = int(os.environ.get("TEST_JOBS") or len(os.sched_getaffinity(0)))
    for is_alone, workers in [(False, cores), (True, 1)]:
        pool = ThreadPoolExecutor(workers)
        running = {pool.submit(run, job): job for job in pending if (job.suite.name in ALONE) == is_alone}
        try:
            for future in as_completed(running):
                job = running[future]
                outcome = future.result()
                report(job.suite, outcome)
                record_skips(job.suite, outcome.skips)
                durations[job.suite.name] = outcome.seconds
                DURATIONS.write_text(json.dumps(durations, indent=1))
                if outcome.failure:
                    failed.append(job.suite.name)
                # What a skipped test lacked may be there next time.
                elif sources and not outcome.skips:
                    passed.append(fingerprints[job.suite])
                    PROGRESS.write_text(json.dumps({sources: passed}, indent=1))
        finally:
            # After Ctrl-C, no further suite starts.
            pool.shutdown(cancel_futures=True)
    return failed


def main() -> int:
    pattern = os.environ.get("TEST_ONLY", "")
    wanted = os.environ.get("TEST_NAME", "")
    runs_all = os.environ.get("TEST_ALL") == "1"
    if wanted and not pattern:
        raise UsageError("TEST_NAME needs TEST_ONLY, such as TEST_ONLY=store/unit")
    if runs_all:
        os.environ["PINTLE_TEST_SPEED"] = "1"
    left_out = [] if runs_all or pattern else long_tests()
    sources = sources_digest() if runs_all and not pattern else None
    subprocess.run([ROOT / "scripts/skips", "clear", "test"], check=True)

    began = time.monotonic()
    binaries = compile_suites(select(pattern, left_out), whole_workspace=not pattern)
    record_time("compile", began, 0)
    jobs = plan(binaries, wanted, left_out)
    if wanted and not jobs:
        raise UsageError(f"no test has {wanted} in its name")
    if not jobs:
        raise UsageError("the selected suites have no tests")

    began = time.monotonic()
    with ThreadPoolExecutor() as pool:
        checks = {command: pool.submit(run_check, command) for command in sys.argv[1:]}
        # They would distort rates and latencies.
        if runs_all:
            wait(checks.values())
        failed = run_all(jobs, sources)
    failed_checks = [command for command, check in checks.items() if not check.result()]
    record_time("run tests", began, len(failed + failed_checks))

    tests = sum(len(job.tests) for job in jobs)
    print(f"test: {tests} tests of {len(jobs)} suites in {time.monotonic() - began:.0f} s, {len(failed)} failed")
    if left_out:
        print(f"test: left to make test-all: rates, latencies, and the {len(left_out)} entries of tests/long.txt")
    elif os.environ.get("PINTLE_TEST_SPEED") != "1":
        print("test: left to make test-all: rates and latencies")
    for name in failed:
        print(f"test: failed: {name}; repeat it with: TEST_ONLY='^{name}$' make test{'-all' if runs_all else ''}")
    for command in failed_checks:
        print(f"test: failed: {command}")
    return 1 if failed or failed_checks else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except UsageError as error:
        print(f"test: {error}", file=sys.stderr)
        sys.exit(2)
    except CompileError:
        sys.exit(101)
    except KeyboardInterrupt:
        sys.exit(130)
