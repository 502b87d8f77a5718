"""Reads a permitted.ini: the intended differences, each under its reason."""

import configparser
import re
from dataclasses import dataclass
from pathlib import Path

from compare import Difference
from recording import Case


@dataclass
class Permission:
    """An entry of permitted.ini."""

    reason: str
    case: str
    difference: str
    # Whether it occurs depends on the speed of the run.
    depends_on_timing: bool
    uses: int = 0

    def covers(self, case: Case, difference: Difference) -> bool:
        return bool(re.search(self.case, case.name) and re.search(self.difference, f"{difference.category}: {difference.text}"))


def read_permissions(path: Path) -> list[Permission]:
    file = configparser.ConfigParser(interpolation=None)
    file.read_string(path.read_text())
    entries = [file[reason] for reason in file.sections()]
    return [Permission(entry.name, entry.get("case", ""), entry["difference"], entry.getboolean("timing", False)) for entry in entries]
