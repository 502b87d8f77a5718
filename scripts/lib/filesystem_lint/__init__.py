"""Checks how the agent uses the file system. docs/internals/filesystem-lint.md has the rules and their limits.

Flow: `syntax` (token trees) → `items` (functions and names) → `calls` (the call graph) → `rules`.
"""
