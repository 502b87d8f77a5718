//! Makes a pattern smaller by moving the common prefix of its alternatives in front of them: `a{60}b|a{60}c` becomes
//! `a{60}(?:b|c)`. Pure.
//!
//! The result matches the same texts, but may prefer another of several matches. That is why the `regex` crate does not
//! do this for repetitions, and why it is only a last resort. Releases did it always, so stored patterns depend on it.

use regex_syntax::hir::{Capture, Hir, HirKind};

/// Returns the smaller pattern, if there is one. Both have the `regex` crate's syntax, and the same groups.
pub(super) fn share(pattern: &str) -> Option<String> {
    // The parser limits the depth of the tree, and so that of the recursion.
    let written = regex_syntax::parse(pattern).ok()?;
    let shared = rewrite(&written);
    (shared != written).then(|| shared.to_string())
}

fn rewrite(tree: &Hir) -> Hir {
    match tree.kind() {
        HirKind::Alternation(branches) => alternation(branches.iter().map(rewrite).collect()),
        HirKind::Concat(parts) => Hir::concat(parts.iter().map(rewrite).collect()),
        HirKind::Repetition(repetition) => Hir::repetition(repetition.with(rewrite(&repetition.sub))),
        HirKind::Capture(Capture { index, name, sub }) => {
            Hir::capture(Capture { index: *index, name: name.clone(), sub: Box::new(rewrite(sub)) })
        }
        HirKind::Empty | HirKind::Literal(_) | HirKind::Class(_) | HirKind::Look(_) => tree.clone(),
    }
}

fn alternation(branches: Vec<Hir>) -> Hir {
    let mut prefix = branches.first().map(parts).unwrap_or_default();
    for branch in &branches {
        let common = prefix.iter().zip(parts(branch)).take_while(|(ours, theirs)| ours == theirs).count();
        prefix = &prefix[..common];
    }
    if prefix.is_empty() {
        return Hir::alternation(branches);
    }

    let rests = branches.iter().map(|branch| Hir::concat(parts(branch)[prefix.len()..].to_vec()));
    let mut sequence = prefix.to_vec();
    sequence.push(Hir::alternation(rests.collect()));
    Hir::concat(sequence)
}

fn parts(branch: &Hir) -> &[Hir] {
    match branch.kind() {
        HirKind::Concat(parts) => parts,
        _ => std::slice::from_ref(branch),
    }
}
