"""The libraries of scripts/requirements.txt, which `scripts/setup python` installs among the tools."""

import sys
import sysconfig

from common import TOOLS

__all__ = ["yaml"]

sys.path.insert(0, sysconfig.get_path("platlib", "venv", {"platbase": str(TOOLS / "python")}))
try:
    import yaml
except ModuleNotFoundError:
    sys.exit("PyYAML is missing; run: make setup-python")
