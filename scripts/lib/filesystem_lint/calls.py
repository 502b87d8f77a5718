"""Builds the call graph: what each function calls, and on which kind of thread."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto

from filesystem_lint.items import Function, Items, Name
from filesystem_lint.syntax import Token, after_generics, find, flatten, is_closure, parse, split, text_at

# These run their argument on another thread. The `spawn` with one closure is that of a thread builder or scope.
OFFLOADERS = {"tokio::task::spawn_blocking", "std::thread::spawn", ".spawn_blocking/1", ".spawn/1"}

# The last argument of these is a future, which tells an async method from a synchronous one of the same name.
FUTURE_TAKERS = {"Box::pin", "tokio::spawn", ".spawn/2", ".spawn_until_stopped/2"}

# Most calls with these names go to collections, locks and the like, so the name alone does not identify a method.
COMMON_METHODS = set("append clear contains find flush get insert len lock next push read remove set take write".split())

# These make a system call on a path, but not on the metadata that one has returned.
TYPE_TESTS = {"is_dir", "is_file", "is_symlink"}
METADATA = {"metadata", "symlink_metadata", "file_type", "Metadata", "FileType"}


class Thread(Enum):
    CALLERS = auto()
    ASYNC = auto()
    BLOCKING = auto()


@dataclass
class Call:
    """A call, or the mention of a function or variable that something else may call."""

    # A full path, a variable's name, or `.method/N` for a method with N arguments.
    name: str
    targets: list[Function]
    line: int
    thread: Thread
    is_awaited: bool = False
    # Whether it is in a loop that takes its work from a stack or queue.
    in_work_list: bool = False


class Graph:
    def __init__(self, items: Items) -> None:
        self.items = items
        self.by_path: dict[Name, list[Function]] = defaultdict(list)
        self.methods: dict[str, list[Function]] = defaultdict(list)
        # For the name of a field or function, the words in the types that it may yield.
        self.yields = defaultdict(set, {name: set(words) for name, words in items.field_types.items()})
        for function in items.functions:
            parent = items.resolve(function.module, (function.owner,)) if function.owner else function.module
            self.by_path[(*parent, function.name)].append(function)
            if function.has_self:
                self.methods[f".{function.name}/{len(function.parameters)}"].append(function)
            self.yields[function.name].update(flatten(function.signature[find(function.signature, 0, "->") :]))
        self.known: dict[Function, list[Call]] = {}

    def calls(self, function: Function) -> list[Call]:
        if function not in self.known:
            self.known[function] = []  # for a recursive function that asks about itself
            thread = Thread.ASYNC if function.is_async else Thread.CALLERS
            self.known[function] = list(Body(self, function).scan(function.body, thread))
        return self.known[function]

    def offloads(self, call: Call, argument: int) -> bool:
        """Whether the callee uses that argument on a blocking thread only."""

        def does(target: Function) -> bool:
            names = target.parameters[argument : argument + 1]
            takes_closure = not {"Fn", "FnMut", "FnOnce", "fn"}.isdisjoint(flatten(target.signature))
            return takes_closure and is_offloaded([use for use in self.calls(target) if use.name in names])

        return call.name in OFFLOADERS or (bool(call.targets) and all(map(does, call.targets)))


def is_offloaded(uses: list[Call]) -> bool:
    return {use.thread for use in uses} == {Thread.BLOCKING}


class Body:
    """Finds the calls of one function. Those of a closure count where it is written, unless it is offloaded."""

    def __init__(self, graph: Graph, function: Function) -> None:
        self.graph = graph
        self.function = function
        # For each variable, the words of its type or initializer.
        self.variables: dict[str, set[str]] = defaultdict(set)
        parameters = split(function.signature[after_generics(function.signature, 0)].inner, are_types=True)
        for pattern, origin in [*((one[: find(one, 0, ":")], one) for one in parameters), *bindings(function.body, [])]:
            for name in flatten(pattern):
                if name.islower() and name not in ("mut", "ref", "self"):
                    self.variables[name].update(flatten(origin))
        self.closures = set(function.parameters)

    def scan(self, tokens: list[Token], thread: Thread) -> Iterator[Call]:
        at = 0
        while at < len(tokens):
            text = tokens[at].text
            end = at + 1
            if text == "use":
                end = find(tokens, at, ";")
            elif text == "fn" and text_at(tokens, end).isidentifier():
                end = find(tokens, at, "{") + 1
            elif text == "async" and text_at(tokens, end) != "fn":
                start = end + (text_at(tokens, end) == "move")
                end = start + 1 if text_at(tokens, start) == "{" else find(tokens, start, ";")
                yield from self.scan(tokens[start:end], Thread.ASYNC)
            elif text == "let" and text_at(tokens, at + 2) == "=" and is_closure(tokens[at + 3 : at + 4]):
                yield from self.scan_named_closure(tokens[at + 1].text, tokens[at + 3 :], thread)
                return
            elif text in ("while", "loop"):
                end = end_of_loop(tokens, at)
                pops = any(word == "pop" or word.startswith("pop_") for word in flatten(tokens[at:end]))
                for call in self.scan(tokens[at + 1 : end], thread):
                    yield replace(call, in_work_list=call.in_work_list or pops)
            elif text.isidentifier():
                path, end = read_path(tokens, at)
                yield from self.scan_mention(path, tokens, at, end, thread)
                end += text_at(tokens, end) == "("
            else:
                yield from self.scan(tokens[at].inner, thread)
            at = end

    def scan_named_closure(self, name: str, rest: list[Token], thread: Thread) -> Iterator[Call]:
        """`rest` starts with the closure, and ends with its block."""
        end = find(rest, 0, ";")
        outer = self.closures
        self.closures = outer | {name}
        later = list(self.scan(rest[end:], thread))
        self.closures = outer

        for used_on in {use.thread for use in later if use.name == name} or {thread}:
            yield from self.scan(rest[:end], used_on)
        yield from later

    def scan_mention(self, path: Name, tokens: list[Token], at: int, end: int, thread: Thread) -> Iterator[Call]:
        is_called = text_at(tokens, end) == "("
        arguments = split(tokens[end].inner) if is_called else []
        call = Call(path[0], [], tokens[at].line, thread, is_called and text_at(tokens, end + 2) == "await")
        if text_at(tokens, at - 1) == ".":
            receiver = chain_before(tokens, at - 1)
            if not is_called or (path[0] in TYPE_TESTS and self.origins(receiver) & METADATA):
                return
            call.name = f".{path[0]}/{len(arguments)}"
            call.targets = self.methods(call, receiver)
        elif text_at(tokens, end) in (":", "!"):
            return
        elif len(path) > 1 or path[0] not in (self.closures if is_called else self.variables):
            written = (self.function.owner, *path[1:]) if path[0] == "Self" else path
            resolved = self.graph.items.resolve(self.function.module, written, is_value=True)
            call.name = "::".join(resolved)
            call.targets = self.graph.by_path.get(resolved, [])
        yield call

        if call.name in FUTURE_TAKERS and arguments:
            arguments[-1] += parse(".await")
        for index, argument in enumerate(arguments):
            # Any other expression is evaluated before the call.
            is_deferred = is_closure(argument) or read_path(argument, 0)[1] == len(argument)
            is_moved = is_deferred and not argument[0].inner and self.graph.offloads(call, index)
            yield from self.scan(argument, Thread.BLOCKING if is_moved else thread)

    def methods(self, call: Call, receiver: list[Token]) -> list[Function]:
        """The methods that a call may reach. Types are unknown, so these are all that fit."""
        module = self.function.module
        found = [method for method in self.graph.methods[call.name] if module[: len(method.scope)] == method.scope]
        found = [method for method in found if self.graph.items.may_import(module[0], method.module[0])]
        if call.is_awaited:
            found = [method for method in found if method.is_async or returns_future(method)]
        if text_at(receiver, len(receiver) - 1) == "self":
            own = [method for method in found if self.function.owner in (method.owner, method.trait)]
            found = own or found
        if found and found[0].name in COMMON_METHODS:
            types = self.possible_types(receiver)
            found = [method for method in found if method.owner in types or method.trait in types]
        return found

    def origins(self, expression: list[Token]) -> set[str]:
        """The words of an expression, and of the declarations of its variables."""
        words = {token.text for token in expression}
        while more := {origin for word in words for origin in self.variables.get(word, ())} - words:
            words |= more
        return words

    def possible_types(self, expression: list[Token]) -> set[str]:
        """Words that may name the type of an expression."""
        words = self.origins(expression)
        if words & {"self", "Self"}:
            words.add(self.function.owner)
        members = words - COMMON_METHODS - {"new"}
        return words.union(*(self.graph.yields[word] for word in members))


def returns_future(function: Function) -> bool:
    return any(word.endswith(("Future", "Stream", "JoinHandle", "Receiver")) for word in flatten(function.signature))


def chain_before(tokens: list[Token], end: int) -> list[Token]:
    """The expression such as `a.b()?.c` that ends before `end`."""
    start = max(end - 1, 0)
    while start > 0 and (tokens[start].text in ("(", "[", "?", ".", "::") or tokens[start - 1].text in (".", "::")):
        start -= 1
    return tokens[start:end]


def end_of_loop(tokens: list[Token], at: int) -> int:
    # The pattern of a `while let` may have braces.
    condition = find(tokens, at, "=") if text_at(tokens, at + 1) == "let" else at
    return find(tokens, condition, "{") + 1


def read_path(tokens: list[Token], at: int) -> tuple[Name, int]:
    """The path that starts at `at`, without generics, and the index after it."""
    path = [tokens[at].text]
    at += 1
    while text_at(tokens, at) == "::":
        if (end := after_generics(tokens, at)) > at:
            at = end
        else:
            path.append(text_at(tokens, at + 1))
            at += 2
    return tuple(path), at


def bindings(tokens: list[Token], subject: list[Token]) -> Iterator[tuple[list[Token], list[Token]]]:
    """Each pattern, with what it is bound to. For closures and match arms that is `subject`, which precedes `tokens`."""
    for at, token in enumerate(tokens):
        if token.text in ("let", "for"):
            yield tokens[at + 1 : find(tokens, at, "=", ":", "in", ";")], tokens[at : find(tokens, at, ";", "{")]
        elif token.text == "|" and text_at(tokens, at - 1) in ("", ",", "=", "move", "async"):
            parameters = tokens[at : find(tokens, at + 1, "|")]
            yield parameters, parameters + subject
        elif token.text == "=>" or (token.text == "if" and text_at(tokens, at - 1) == "("):
            yield tokens[at - 1 : at], subject
        if token.inner:
            yield from bindings(token.inner, chain_before(tokens, at))
