//! Internal. Fits a regular expression into a size limit, by moving the common prefix of its alternatives in front of
//! them: `a{60}b|a{60}c` becomes `a{60}(?:b|c)`. Pure.
//!
//! The result matches the same texts and has the same groups, but may prefer another of several matches. That is why
//! the `regex` crate does not do this, and why it is only a last resort. Releases always did it, so stored patterns
//! depend on it.

use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{Alternation, Ast};

/// Compiles `pattern` with `build`. If it is too large as it is written, tries once more with shared prefixes.
///
/// # Errors
/// That of the pattern as it is written.
pub fn fit<R>(pattern: &str, build: impl Fn(&str) -> Result<R, regex::Error>) -> Result<R, regex::Error> {
    let built = build(pattern);
    if matches!(built, Err(regex::Error::CompiledTooBig(_)))
        && let Some(shared) = share_prefixes(pattern)
        && let Ok(regex) = build(&shared)
    {
        return Ok(regex);
    }
    built
}

fn share_prefixes(pattern: &str) -> Option<String> {
    // The parser limits the depth of the tree, and so that of the recursion.
    let tree = Parser::new().parse(pattern).ok()?;
    let mut writer = Writer { pattern, out: String::with_capacity(pattern.len()) };
    writer.write(&tree);
    (writer.out != pattern).then_some(writer.out)
}

/// Copies pieces of the pattern's text. Printing a parsed tree would lose groups, and spell out Unicode classes.
struct Writer<'a> {
    pattern: &'a str,
    out: String,
}

impl Writer<'_> {
    fn write(&mut self, tree: &Ast) {
        match tree {
            Ast::Alternation(alternation) => self.write_alternation(alternation),
            Ast::Concat(concat) => self.write_all(&concat.asts),
            Ast::Group(group) => self.write_around(tree, &group.ast),
            Ast::Repetition(repetition) => self.write_around(tree, &repetition.ast),
            _ => self.out.push_str(text(self.pattern, tree)),
        }
    }

    fn write_all(&mut self, items: &[Ast]) {
        for item in items {
            self.write(item);
        }
    }

    fn write_around(&mut self, outer: &Ast, inner: &Ast) {
        self.out.push_str(&self.pattern[outer.span().start.offset..inner.span().start.offset]);
        self.write(inner);
        self.out.push_str(&self.pattern[inner.span().end.offset..outer.span().end.offset]);
    }

    fn write_alternation(&mut self, alternation: &Alternation) {
        let mut branches: Vec<&[Ast]> = alternation.asts.iter().map(items).collect();

        // Flags before the first branch apply to all of them.
        if let Some(first) = branches.first_mut() {
            let flags = first.iter().take_while(|item| matches!(item, Ast::Flags(_))).count();
            self.write_all(&first[..flags]);
            *first = &first[flags..];
        }

        let prefix = common_prefix(self.pattern, &branches);
        if !prefix.is_empty() {
            self.write_all(prefix);
            self.out.push_str("(?:");
        }
        for (index, branch) in branches.iter().enumerate() {
            if index > 0 {
                self.out.push('|');
            }
            self.write_all(&branch[prefix.len()..]);
        }
        if !prefix.is_empty() {
            self.out.push(')');
        }
    }
}

/// The items that all branches start with, or none if sharing them would be wrong or gain nothing.
fn common_prefix<'a>(pattern: &str, branches: &[&'a [Ast]]) -> &'a [Ast] {
    // Flags within a branch also change what the prefixes of later branches mean.
    if branches.iter().copied().flatten().any(|item| matches!(item, Ast::Flags(_))) {
        return &[];
    }

    let first = branches.first().copied().unwrap_or_default();
    let mut length = first.iter().take_while(|item| !captures(item)).count();
    for branch in branches {
        let pairs = first[..length].iter().zip(*branch);
        length = pairs.take_while(|(ours, theirs)| text(pattern, ours) == text(pattern, theirs)).count();
    }

    // The `regex` crate shares other items itself.
    let prefix = &first[..length];
    if prefix.iter().any(|item| matches!(item, Ast::Repetition(_) | Ast::Group(_))) { prefix } else { &[] }
}

fn captures(tree: &Ast) -> bool {
    match tree {
        Ast::Alternation(alternation) => alternation.asts.iter().any(captures),
        Ast::Concat(concat) => concat.asts.iter().any(captures),
        Ast::Group(group) => group.is_capturing() || captures(&group.ast),
        Ast::Repetition(repetition) => captures(&repetition.ast),
        _ => false,
    }
}

fn items(branch: &Ast) -> &[Ast] {
    match branch {
        Ast::Concat(concat) => &concat.asts,
        _ => std::slice::from_ref(branch),
    }
}

fn text<'a>(pattern: &'a str, tree: &Ast) -> &'a str {
    &pattern[tree.span().start.offset..tree.span().end.offset]
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{Rng, SeedableRng};
    use regex::Regex;

    use super::*;

    #[track_caller]
    fn check(pattern: &str, want: Option<&str>) {
        assert_eq!(share_prefixes(pattern).as_deref(), want);
    }

    #[test]
    fn only_prefixes_with_the_same_meaning_are_shared() {
        check("a{60}b|a{60}c|a{60}", Some("a{60}(?:b|c|)"));
        check(r"(?i)^(é\pL+x|é\pL+y)*$", Some(r"(?i)^(é\pL+(?:x|y))*$"));
        check("(?i)a+b|a+c", Some("(?i)a+(?:b|c)"));
        check("a+(?:b+)?c|a+(x){0}", Some("a+(?:(?:b+)?c|(x){0})"));
        check("a+(b)c|a+(b)d", Some("a+(?:(b)c|(b)d)"));
        check("a+(?i)b|a+c", None);
        check("a+b|a+c|d", None);
        check("ab|ac", None);
    }

    fn random_sequence(random: &mut SmallRng, depth: usize) -> String {
        let items = ["a", "b+", "a*?", "[aB]{2}", "(a)", "(?:b+)?", "(b){0}", "(?i)", "(?-i:a)", "$", r"\b"];
        let mut sequence = String::new();
        for _ in 0..random.random_range(0..3) {
            if depth > 0 && random.random_ratio(1, 4) {
                let start = ["(", "(?:"].choose(random).unwrap();
                let end = [")", ")?", ")+"].choose(random).unwrap();
                sequence += &format!("{start}{}{end}", random_alternation(random, depth - 1));
            } else {
                sequence += items.choose(random).unwrap();
            }
        }
        sequence
    }

    fn random_alternation(random: &mut SmallRng, depth: usize) -> String {
        let prefix = random_sequence(random, depth);
        let count = random.random_range(2..4);
        let branches: Vec<String> = (0..count).map(|_| prefix.clone() + &random_sequence(random, depth)).collect();
        branches.join("|")
    }

    #[test]
    fn shared_pattern_matches_the_same_texts_and_has_the_same_groups() {
        let mut texts = vec![String::new()];
        for shorter in 0..40 {
            texts.extend(["a", "b", "B"].map(|letter| texts[shorter].clone() + letter));
        }

        let mut random = SmallRng::seed_from_u64(1);
        let mut compared = 0;
        for _ in 0..600 {
            let pattern = format!("^(?:{})$", random_alternation(&mut random, 2));
            let Some(shared) = share_prefixes(&pattern) else { continue };
            let written = Regex::new(&pattern).unwrap();
            let shared = Regex::new(&shared).unwrap();

            assert_eq!(shared.captures_len(), written.captures_len(), "{written} became {shared}");
            for text in &texts {
                assert_eq!(shared.is_match(text), written.is_match(text), "{text:?}: {written} became {shared}");
            }
            compared += 1;
        }
        assert!(compared > 100, "only {compared} patterns had a prefix");
    }
}
