"""Splits Rust source into token trees, without comments and the contents of literals."""

import re
from dataclasses import dataclass, field

TOKEN = re.compile(
    r"""(?P<space> \s+ | //[^\n]* | /\*.*?\*/ )
      | (?P<literal> [bc]?r(?P<hashes>\#*)".*?"(?P=hashes) | [bc]?"(?:[^"\\]|\\.)*" | b?'(?:[^'\\]|\\.[^']*)' )
      | '?\w+ | :: | -> | => | \.\. | \|\| | .""",
    re.VERBOSE | re.DOTALL,
)


@dataclass
class Token:
    """A word, a punctuation mark, or an opening bracket with everything up to its closing one."""

    text: str
    line: int
    inner: list["Token"] = field(default_factory=list)


def parse(source: str) -> list[Token]:
    open_groups: list[list[Token]] = [[]]
    line = 1
    for match in TOKEN.finditer(source):
        token = Token('"' if match["literal"] else match[0], line)
        line += match[0].count("\n")
        if token.text in (")", "]", "}"):
            open_groups.pop()
            if not open_groups:
                raise ValueError(f"line {line} closes a bracket that is not open")
        elif not match["space"]:
            open_groups[-1].append(token)
            if token.text in ("(", "[", "{"):
                open_groups.append(token.inner)
    if len(open_groups) > 1:
        raise ValueError("a bracket is not closed")
    return open_groups[0]


def text_at(tokens: list[Token], at: int) -> str:
    return tokens[at].text if 0 <= at < len(tokens) else ""


def find(tokens: list[Token], start: int, *texts: str) -> int:
    """The index of the next of `texts`, or the end."""
    return next((at for at in range(start, len(tokens)) if tokens[at].text in texts), len(tokens))


def flatten(tokens: list[Token]) -> list[str]:
    return [text for token in tokens for text in (token.text, *flatten(token.inner))]


def after_generics(tokens: list[Token], at: int) -> int:
    """Skips `<…>` or `::<…>`, if that starts at `at`."""
    start = at + 1 if text_at(tokens, at) == "::" else at
    if text_at(tokens, start) != "<":
        return at
    depth = 0
    for end in range(start, len(tokens)):
        depth += {"<": 1, ">": -1}.get(tokens[end].text, 0)
        if depth == 0:
            return end + 1
    return at


def is_closure(tokens: list[Token]) -> bool:
    return text_at(tokens, 0) in ("move", "|", "||")


def split(tokens: list[Token], are_types: bool = False) -> list[list[Token]]:
    """Splits a list at its commas, except for those in generics and between a closure's parameters."""
    parts = []
    start = at = 0
    while at < len(tokens):
        text = tokens[at].text
        if text == ",":
            parts.append(tokens[start:at])
            start = at + 1
        elif text == "|" and (at == start or tokens[at - 1].text in ("move", "async", "&")):
            at = find(tokens, at + 1, "|")
        elif text == "->" and not are_types:
            at = find(tokens, at, "{")
        elif text == "<" and (are_types or text_at(tokens, at - 1) == "::"):
            at = max(at, after_generics(tokens, at) - 1)
        at += 1
    return [part for part in (*parts, tokens[start:]) if part]
