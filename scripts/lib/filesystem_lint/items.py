"""Collects the functions of crates, except for those of tests, and resolves paths through `use` declarations."""

from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from filesystem_lint.syntax import Token, after_generics, find, flatten, parse, split, text_at

Name = tuple[str, ...]


@dataclass(eq=False)
class Function:
    file: Path
    module: Name
    # The type or trait of the enclosing block, as written, and the trait that the block implements. Either may be empty.
    owner: str
    trait: str
    name: str
    is_async: bool
    # The module within which it can be called; empty if it is public.
    scope: Name
    has_self: bool
    # Names, without `self`.
    parameters: list[str]
    signature: list[Token]
    body: list[Token]

    def __str__(self) -> str:
        return "::".join(filter(None, (*self.module, self.owner, self.name)))


class Items:
    def __init__(self, crates: dict[str, Path]) -> None:
        """`crates` maps the name of each crate to its `lib.rs`. A crate comes after those that it imports."""
        self.crates = list(crates)
        self.functions: list[Function] = []
        # Modules and types. A function may have the name of one.
        self.defined: set[Name] = set()
        self.free_functions: set[Name] = set()
        self.imports: dict[Name, Name] = {}
        self.globs: dict[Name, list[Name]] = defaultdict(list)
        # For the name of a field, the words in the types of all fields with that name.
        self.field_types: dict[str, set[str]] = defaultdict(set)
        for crate, file in crates.items():
            self.read_file(file, (crate,))

    def read_file(self, file: Path, module: Name) -> None:
        try:
            tokens = parse(file.read_text())
        except ValueError as error:
            raise ValueError(f"{file}: {error}") from None
        self.read(tokens, file, module)

    def read(self, tokens: list[Token], file: Path, module: Name, owner: str = "", trait: str = "") -> None:
        at = 0
        while at < len(tokens):
            keyword = tokens[at].text
            name = text_at(tokens, at + 1)
            if keyword == "#" and name == "[" and flatten(tokens[at + 1].inner) == ["cfg", "(", "test"]:
                at = find(tokens, at, "{", ";")
            elif keyword == "use":
                end = find(tokens, at, ";")
                self.read_use(tokens[at + 1 : end], module, ())
                at = end
            elif keyword == "mod":
                self.read_module(tokens[at + 2], file, (*module, name))
                at += 2
            elif keyword in ("impl", "trait"):
                end = find(tokens, at, "{")
                names = (name, name) if keyword == "trait" else implemented(tokens[at + 1 : end])
                if keyword == "trait":
                    self.defined.add((*module, name))
                self.read(tokens[end].inner, file, module, *names)
                at = end
            elif keyword in ("struct", "enum") and name.isidentifier():
                self.defined.add((*module, name))
                at = find(tokens, at, "{", ";")
                for member in split(tokens[at].inner, are_types=True):
                    colon = find(member, 0, ":")
                    self.field_types[member[colon - 1].text].update(flatten(member[colon:]))
            elif keyword == "fn" and name.isidentifier():
                function = read_function(tokens, at, file, module, owner, trait)
                self.functions.append(function)
                if not owner:
                    self.free_functions.add((*module, name))
                # Items within a function count as the module's.
                self.read(function.body, file, module)
                at = find(tokens, at, "{", ";")
            elif keyword in ("static", "const") and text_at(tokens, at + 2) == ":" and not owner:
                self.functions.append(read_static(tokens[at : find(tokens, at, ";")], file, module))
                self.free_functions.add((*module, name))
            elif keyword in ("{", "("):
                self.read(tokens[at].inner, file, module)
            at += 1

    def read_module(self, body: Token, file: Path, module: Name) -> None:
        self.defined.add(module)
        if body.text == "{":
            self.read(body.inner, file, module)
            return
        directory = file.parent if file.name in ("lib.rs", "mod.rs") else file.with_suffix("")
        single = directory / f"{module[-1]}.rs"
        self.read_file(single if single.exists() else directory / module[-1] / "mod.rs", module)

    def read_use(self, tokens: list[Token], module: Name, prefix: Name) -> None:
        alias = find(tokens, 0, "as")
        path = prefix + tuple(token.text for token in tokens[:alias] if token.text.isidentifier())
        if tokens[-1].text == "{":
            for part in split(tokens[-1].inner):
                self.read_use(part, module, path)
        elif tokens[-1].text == "*":
            self.globs[module].append(path)
        else:
            path = path[:-1] if path[-1] == "self" else path
            self.imports[(*module, text_at(tokens, alias + 1) or path[-1])] = path

    def may_import(self, crate: str, other: str) -> bool:
        return self.crates.index(other) <= self.crates.index(crate)

    def resolve(self, module: Name, path: Name, is_value: bool = False, seen: frozenset[Name] = frozenset()) -> Name:
        """The full name of what `module` calls `path`: a module or type, or with `is_value` a function."""
        name = module
        for index, segment in enumerate(path):
            keyword = {"crate": name[:1], "self": name, "super": name[:-1]}.get(segment)
            unknown = (*name, segment) if index else (segment,)
            name = keyword or self.member(name, segment, is_value and index == len(path) - 1, seen) or unknown
        return name

    def member(self, module: Name, segment: str, is_value: bool, seen: frozenset[Name]) -> Name | None:
        name = (*module, segment)
        if name in (self.free_functions if is_value else self.defined):
            return name
        if name in seen:
            return None
        seen |= {name}
        if name in self.imports:
            return self.resolve(module, self.imports[name], is_value, seen)
        for glob in self.globs.get(module, []):
            if found := self.member(self.resolve(module, glob, False, seen), segment, is_value, seen):
                return found
        return None


def implemented(header: list[Token]) -> tuple[str, str]:
    """The type and the trait in what follows `impl`."""

    def last_segment(tokens: list[Token]) -> str:
        return text_at(tokens, find(tokens, 0, "<") - 1)

    header = header[after_generics(header, 0) : find(header, 0, "where")]
    middle = find(header, 0, "for")
    if middle == len(header):
        return last_segment(header), ""
    return last_segment(header[middle + 1 :]), last_segment(header[:middle])


def read_static(tokens: list[Token], file: Path, module: Name) -> Function:
    """A static counts as a function that each use calls, because it may be initialized lazily or hold functions."""
    function = read_function(parse(f"fn {tokens[1].text}() {{}}"), 0, file, module, "", "")
    function.body = tokens[find(tokens, 0, "=") + 1 :]
    return function


def read_function(tokens: list[Token], at: int, file: Path, module: Name, owner: str, trait: str) -> Function:
    start = at
    while text_at(tokens, start - 1) in ("pub", "(", "async", "const", "unsafe"):
        start -= 1
    qualifiers = flatten(tokens[start:at])
    if "crate" in qualifiers or "in" in qualifiers:
        scope = module[:1]
    elif "super" in qualifiers:
        scope = module[:-1]
    else:
        scope = () if trait or "pub" in qualifiers else module

    declared = split(tokens[after_generics(tokens, at + 2)].inner, are_types=True)
    names = [parameter[find(parameter, 0, ":") - 1].text for parameter in declared]
    end = find(tokens, at, "{", ";")
    return Function(
        file=file,
        module=module,
        owner=owner,
        trait=trait,
        name=tokens[at + 1].text,
        is_async="async" in qualifiers,
        scope=scope,
        has_self="self" in names,
        parameters=[name for name in names if name != "self"],
        signature=tokens[at + 2 : end],
        body=tokens[end].inner,
    )
