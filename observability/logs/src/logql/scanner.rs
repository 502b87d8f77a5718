//! The parser's position in a query, and the query's remaining limits. Pure.
//!
//! Always holds: `rest` begins with neither whitespace nor a comment, so an error points at the token that caused it.

use super::limits::{DEPTH, PARTS, QUERY_BYTES, REGEXP_PARTS};
use super::regexp::Regexp;
use super::{QueryError, refuse, words};

pub(super) type Parsed<T> = Result<T, QueryError>;

pub(super) struct Scanner<'a> {
    query: &'a str,
    pub rest: &'a str,
    depth: usize,
    parts: usize,
    regexp_parts_left: usize,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(query: &'a str) -> Parsed<Self> {
        if query.len() > QUERY_BYTES {
            return refuse(format!("the query is too long ({} > {QUERY_BYTES} bytes)", query.len()));
        }
        let mut scanner = Self { query, rest: query, depth: 0, parts: 0, regexp_parts_left: REGEXP_PARTS };
        scanner.go_to(query);
        Ok(scanner)
    }

    fn go_to(&mut self, rest: &'a str) {
        self.rest = rest.trim_start();
        while self.rest.starts_with('#') {
            self.rest = words::split_where(self.rest, |letter| letter == '\n').1.trim_start();
        }
    }

    pub(super) fn fail<T>(&self, why: &str) -> Parsed<T> {
        let before = &self.query[..self.query.len() - self.rest.len()];
        let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
        refuse(format!("parse error at line {}, col {column}: {why}", before.split('\n').count()))
    }

    pub(super) fn unexpected<T>(&self, wanted: &str) -> Parsed<T> {
        let found: String = self.rest.chars().take_while(|letter| !letter.is_whitespace()).take(20).collect();
        let found = if found.is_empty() { "end of query" } else { &found };
        self.fail(&format!("syntax error: unexpected {found}, expecting {wanted}"))
    }

    /// Fails if one of `tokens` comes next: they are valid LogQL, but unsupported here.
    pub(super) fn refuse_any(&self, tokens: &[&str]) -> Parsed<()> {
        let found = tokens.iter().find(|token| self.is_at(token));
        found.map_or(Ok(()), |token| self.fail(&format!("{token} is not supported")))
    }

    /// The name that comes next, or an empty string.
    pub(super) fn word(&self) -> &'a str {
        words::split_name(self.rest).0
    }

    pub(super) fn is_at(&self, token: &str) -> bool {
        self.rest.starts_with(token) && self.word().len() <= token.len()
    }

    pub(super) fn take(&mut self, token: &str) -> bool {
        let is_there = self.is_at(token);
        if is_there {
            self.go_to(&self.rest[token.len()..]);
        }
        is_there
    }

    /// Takes the first token of `table` that comes next.
    pub(super) fn take_any<T: Copy>(&mut self, table: &[(&str, T)]) -> Option<T> {
        table.iter().find(|(token, _)| self.take(token)).map(|(_, meaning)| *meaning)
    }

    pub(super) fn expect(&mut self, token: &str) -> Parsed<()> {
        if self.take(token) { Ok(()) } else { self.unexpected(token) }
    }

    pub(super) fn name(&mut self) -> Parsed<String> {
        self.count_part()?;
        let name = self.word();
        if name.is_empty() {
            return self.unexpected("the name of a label");
        }
        self.take(name);
        Ok(name.to_owned())
    }

    pub(super) fn is_at_string(&self) -> bool {
        self.rest.starts_with(['"', '`'])
    }

    /// Consumes a string literal and converts it with `read`, whose error becomes a parse error.
    pub(super) fn string<T>(&mut self, read: impl FnOnce(String) -> Result<T, String>) -> Parsed<T> {
        self.count_part()?;
        self.refuse_any(&["ip"])?;
        let Some((string, rest)) = words::unquote(self.rest) else {
            let why = "the string has no end, or an unknown escape";
            return if self.is_at_string() { self.fail(why) } else { self.unexpected("a string") };
        };
        let made = read(string).or_else(|why| self.fail(&why))?;
        self.go_to(rest);
        Ok(made)
    }

    pub(super) fn regexp(&mut self, is_anchored: bool) -> Parsed<Regexp> {
        let mut left = self.regexp_parts_left;
        let regexp = self.string(|text| Regexp::new(&text, is_anchored, &mut left));
        self.regexp_parts_left = left;
        regexp
    }

    /// Consumes a numeric token with its unit, if `read` can parse it.
    pub(super) fn amount<T>(&mut self, wanted: &str, read: impl FnOnce(&str) -> Option<T>) -> Parsed<T> {
        let is_end = |&(at, letter): &(usize, char)| match letter {
            '-' | '+' => at > 0 && !self.rest[..at].ends_with(['e', 'E']),
            _ => !letter.is_alphanumeric() && letter != '.',
        };
        let (text, rest) =
            self.rest.split_at(self.rest.char_indices().find(is_end).map_or(self.rest.len(), |end| end.0));
        let Some(amount) = read(text).filter(|_| self.word().is_empty()) else { return self.unexpected(wanted) };
        self.go_to(rest);
        Ok(amount)
    }

    /// One item or more, with commas between them.
    pub(super) fn list<T>(&mut self, item: impl Fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    pub(super) fn bracketed<T>(&mut self, inside: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        self.expect("(")?;
        let inside = self.nested(inside)?;
        self.expect(")")?;
        Ok(inside)
    }

    pub(super) fn nested<T>(&mut self, inside: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.depth == DEPTH {
            return self.fail(&format!("the query is nested deeper than {DEPTH}"));
        }
        self.depth += 1;
        let inside = inside(self);
        self.depth -= 1;
        inside
    }

    pub(super) fn count_part(&mut self) -> Parsed<()> {
        self.parts += 1;
        if self.parts > PARTS { self.fail(&format!("the query has more than {PARTS} parts")) } else { Ok(()) }
    }
}
