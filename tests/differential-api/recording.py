"""A recording: cases with the reference's outcomes, one per line of JSON, compressed with xz."""

import hashlib
import json
import lzma
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from rest import Request
from compare import Outcome


@dataclass
class Case:
    # Begins with the kind, or with `request` or `listing`. permitted.ini and --only match it.
    name: str
    request: Request
    # What is compared if both servers accept the request: a key of `compare.VIEWS`.
    view: str
    # Setup cases store objects that later cases need. They are repeated until they succeed.
    is_setup: bool = False
    # The corpus has other licences, so its cases are never saved in the repository.
    is_from_corpus: bool = False
    # For tests/differential-authz: who sends the request, and the path of the object that it is about.
    identity: str = ""
    target: str = ""


Recorded = tuple[Case, Outcome]


def write(file: Path, records: Iterable[Recorded], preset: int) -> None:
    """Replaces `file` only when all records are written."""
    file.parent.mkdir(parents=True, exist_ok=True)
    partial = file.with_suffix(".partial")
    with lzma.open(partial, "wt", preset=preset) as stream:
        for case, outcome in records:
            stream.write(json.dumps([{**vars(case), "request": vars(case.request)}, vars(outcome)], separators=(",", ":")) + "\n")
    partial.replace(file)


def cached(folder: Path, inputs: list[Path], records: Iterator[Recorded]) -> Path:
    """Returns the recording for the present content of `inputs`. Consumes `records` only if there is none yet."""
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in inputs)).hexdigest()
    file = folder / f"{digest[:16]}.jsonl.xz"
    if not file.exists():
        for outdated in folder.glob("*"):
            outdated.unlink()
        write(file, records, preset=1)
    return file


def read(file: Path) -> Iterator[Recorded]:
    with lzma.open(file, "rt") as stream:
        for line in stream:
            case, outcome = json.loads(line)
            case["request"] = Request(**case["request"])
            yield Case(**case), Outcome(**outcome)


def sample(records: Iterable[Recorded]) -> Iterator[Recorded]:
    """Selects, of the changes of single fields, one for each error of a kind, and one accepted change of each field."""
    seen = set()
    for case, outcome in records:
        change = re.match(r"(\w+)[^:]*: (create|update|status) (\S+)", case.name)
        key: tuple[str, ...] = (case.name,)
        if change and outcome.ok:
            key = (change[1], re.sub(r"\[\d+\]", "", change[3]))
        elif change:
            # The rule is identified by the end of the first error's text.
            rule = re.sub(r'"[^"]*"?|\d+', "", outcome.message.split(", spec.")[0]).rsplit(": ", 1)[-1][:30]
            key = (change[1], change[2], str(outcome.code), re.sub(r"\[.*?\]", "", "".join(outcome.fields[:1])), rule)
        if not case.is_from_corpus and (case.is_setup or key not in seen):
            seen.add(key)
            yield case, outcome
