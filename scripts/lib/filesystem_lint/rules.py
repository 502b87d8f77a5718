"""The two rules: no file system call on an async thread, and no recursive walk or removal outside the walker."""

import re
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from filesystem_lint.calls import Call, Graph, Thread
from filesystem_lint.items import Function

WALKER = ("pintle_node", "tree")

PATH_METHODS = "exists|try_exists|is_dir|is_file|is_symlink|metadata|symlink_metadata|canonicalize|read_link|read_dir"
SYSTEM_CALLS = (
    r"(f|l)?(access|chdir|chmod|chown|link|mkdir|mkfifo|mknod|open|readlink|rename|stat|symlink|unlink)(at2?)?"
    r"|f?(statv?fs|truncate)|f(data)?sync|sync(fs)?|u?mount2?|rmdir|opendir|statx"
)
FILE_SYSTEM = re.compile(
    rf"""(std::fs|std::os::unix::fs|rustix::(fs|mount)|nix::(mount|sys::stat(v?fs)?))::(?!major|minor|makedev)[a-z]\w*
       | std::fs::(File|OpenOptions|DirBuilder)::(open|create|create_new|options|new)
       | (rustix::fs|nix::dir)::(Raw)?Dir::\w+
       | (libc|nix::unistd|nix::fcntl)::({SYSTEM_CALLS})
       | std::path::Path(Buf)?::({PATH_METHODS}) | \.({PATH_METHODS}|sync_all|sync_data)/0
       | std::env::current_exe | tempfile::.*
       | prometheus::gather  # its process collector reads /proc""",
    re.VERBOSE,
)
LISTING = re.compile(r".*::read_dir|\.read_dir/0|(rustix::fs|nix::dir)::(Raw)?Dir::\w+|libc::(fd)?opendir")
RECURSIVE = re.compile(r"(.*::)?remove_dir_all|walkdir::.*|\.append_dir_all/2")

# The methods of these traits are called without being named.
IMPLICIT_TRAITS = set("Drop Deref Display Debug Default From Iterator Future Stream AsyncRead AsyncWrite".split())

# A condition on a call and the function that makes it.
Test = Callable[[Function, Call], bool]


@dataclass(frozen=True, order=True)
class Violation:
    file: str
    line: int
    message: str


class Rule:
    def __init__(self, graph: Graph, exceptions: dict[str, str]) -> None:
        self.graph = graph
        self.exceptions = exceptions
        self.unused = set(exceptions)

    def check(self, functions: list[Function]) -> list[Violation]:
        found = set()
        for function in functions:
            for call, message in self.faults(function):
                found.add(Violation(str(function.file), call.line, f"{function}: {message}"))
        stale = [Violation("exceptions.py", 1, f"{name} needs no exception any more") for name in self.unused]
        return sorted([*found, *stale])

    def faults(self, function: Function) -> Iterator[tuple[Call, str]]:
        raise NotImplementedError

    def excuses(self, function: Function) -> bool:
        self.unused.discard(str(function))
        return str(function) in self.exceptions

    def chain(self, function: Function, start: Call, is_goal: Test, follows: Test) -> str:
        """Describes the shortest chain from a call in `function` to a goal, or is empty if there is none."""
        queue = deque([(start, [function])])
        seen = set()
        while queue:
            call, callers = queue.popleft()
            if is_goal(callers[-1], call):
                return " → ".join([*map(str, callers[1:]), call.name])
            for target in call.targets:
                if target not in seen:
                    seen.add(target)
                    inner = (one for one in self.graph.calls(target) if follows(target, one))
                    queue.extend((one, [*callers, target]) for one in inner)
        return ""


class Blocking(Rule):
    def faults(self, function: Function) -> Iterator[tuple[Call, str]]:
        is_implicit = function.trait in IMPLICIT_TRAITS
        for call in self.graph.calls(function):
            if call.thread is Thread.ASYNC or (is_implicit and call.thread is Thread.CALLERS):
                if chain := self.chain(function, call, self.blocks, lambda _, inner: inner.thread is Thread.CALLERS):
                    yield call, f"file system call on an async thread, use blocking::run: {chain}"

    def blocks(self, caller: Function, call: Call) -> bool:
        # An exception covers a function's own system calls only, so that it does not grow unnoticed.
        return not call.is_awaited and bool(FILE_SYSTEM.fullmatch(call.name)) and not self.excuses(caller)


class Walking(Rule):
    def faults(self, function: Function) -> Iterator[tuple[Call, str]]:
        for call in self.graph.calls(function):
            if (problem := self.problem(function, call)) and not self.excuses(function):
                yield call, f"{problem}; use the module tree"

    def problem(self, function: Function, call: Call) -> str:
        if RECURSIVE.fullmatch(call.name):
            return f"{call.name} is recursive"
        if not self.reaches(function, call, lambda _, inner: bool(LISTING.fullmatch(inner.name))):
            return ""
        if call.in_work_list:
            return "directories are listed from a work list"
        cycle = self.reaches(function, call, lambda _, inner: inner.targets == [function])
        return f"directories are listed recursively: {cycle}" if cycle else ""

    def reaches(self, function: Function, start: Call, is_goal: Test) -> str:
        def follows(caller: Function, call: Call) -> bool:
            # Guessing among several methods of one name would find cycles everywhere.
            return not is_walker(caller) and len(call.targets) <= 1

        return self.chain(function, start, is_goal, follows) if follows(function, start) else ""


def is_walker(function: Function) -> bool:
    return function.module[: len(WALKER)] == WALKER
