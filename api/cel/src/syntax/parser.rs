//! The grammar of the language, by recursive descent; operators by precedence. Macros are expanded as they are read.
//!
//! The parser stops at the first error that no single skipped token repairs; upstream goes on and reports what follows.

use super::lexer::{Lexeme, Token, tokens};
use super::{Call, Element, Entry, Expr, Field, Id, Kind, Literal, literal, macros};
use crate::escape::is_reserved;
use crate::issue::Issues;
use crate::limits::{DEPTH_MAX, EXPRESSION_CHARACTERS_MAX, NODES_MAX};

/// Syntax extensions that the environment enables.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    /// `cel.bind`
    pub bindings: bool,
}

/// Signals that parsing stopped; the reason is among the issues.
pub(super) struct Stop;
type Parsed<T = Expr> = Result<T, Stop>;

pub(super) struct Parser<'a> {
    lexemes: Vec<Lexeme<'a>>,
    next: usize,
    nesting: usize,
    ids: Id,
    pub options: Options,
    pub issues: &'a mut Issues,
}

const STARTS: &str =
    "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
const ITEM_STARTS: &str = "{'[', ']', '{', '(', '.', ',', '-', '!', '?', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
const ENTRY_STARTS: &str = "{'[', '{', '}', '(', '.', ',', '-', '!', '?', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

const ARGUMENT_STARTS: &str = "{'[', '{', '(', ')', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
const INDEX_STARTS: &str = "{'[', '{', '(', '.', '-', '!', '?', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// Left-associative binary operators and their functions, lowest precedence first.
const OPERATORS: &[&[(&str, &str)]] = &[
    &[("<", "_<_"), ("<=", "_<=_"), (">=", "_>=_"), (">", "_>_"), ("==", "_==_"), ("!=", "_!=_"), ("in", "@in")],
    &[("+", "_+_"), ("-", "_-_")],
    &[("*", "_*_"), ("/", "_/_"), ("%", "_%_")],
];

/// Parses `text`, and returns the tree and the number of ids it uses. The tree is complete if `issues` stays empty.
pub(crate) fn parse(text: &str, options: Options, issues: &mut Issues) -> Option<(Expr, Id)> {
    let size = text.chars().count();
    if size > EXPRESSION_CHARACTERS_MAX {
        let limit = EXPRESSION_CHARACTERS_MAX;
        issues.push(None, format!("expression code point size exceeds limit: size: {size}, limit {limit}"));
        return None;
    }
    let lexemes = tokens(text, issues);
    let mut parser = Parser { lexemes, next: 0, nesting: 0, ids: 0, options, issues };
    let expr = parser.whole().ok()?;
    Some((expr, parser.ids))
}

impl<'a> Parser<'a> {
    fn whole(&mut self) -> Parsed {
        let expr = self.expression()?;
        if self.peek().token != Token::End {
            return Err(self.unexpected("<EOF>"));
        }
        Ok(expr)
    }

    fn peek(&self) -> Lexeme<'a> {
        self.ahead(0)
    }

    fn ahead(&self, count: usize) -> Lexeme<'a> {
        self.lexemes[(self.next + count).min(self.lexemes.len() - 1)]
    }

    fn advance(&mut self) -> Lexeme<'a> {
        let lexeme = self.peek();
        self.next += 1;
        lexeme
    }

    fn is(&self, symbol: &str) -> bool {
        matches!(self.peek().token, Token::Symbol(found) if found == symbol)
    }

    fn take(&mut self, symbol: &str) -> Option<Lexeme<'a>> {
        self.is(symbol).then(|| self.advance())
    }

    /// Consumes the expected symbol. Like upstream, recovers if it is missing or preceded by one stray token.
    fn expect(&mut self, symbol: &str) -> Parsed<Lexeme<'a>> {
        if let Some(found) = self.take(symbol) {
            return Ok(found);
        }
        let Lexeme { token, text, at } = self.peek();
        if token != Token::End && matches!(self.ahead(1).token, Token::Symbol(next) if next == symbol) {
            self.issues.push(at, format!("Syntax error: extraneous input '{text}' expecting '{symbol}'"));
            self.advance();
            return Ok(self.advance());
        }
        let follows = match symbol {
            ":" => self.starts(token),
            _ => !matches!(token, Token::Symbol("(" | "{" | "!" | "," | "true" | "false" | "null")) && !is_value(token),
        };
        if !follows {
            return Err(self.unexpected(&format!("'{symbol}'")));
        }
        self.issues.push(at, format!("Syntax error: missing '{symbol}' at '{text}'"));
        Ok(self.peek())
    }

    /// Consumes the closing bracket of a list or map, where a comma would be valid too.
    fn close(&mut self, symbol: &str) -> Parsed<()> {
        if self.take(symbol).is_some() {
            return Ok(());
        }
        let Lexeme { text, at, .. } = self.peek();
        let ends = matches!(self.ahead(1).token, Token::Symbol(next) if next == symbol || next == ",");
        let what = if ends { "extraneous" } else { "mismatched" };
        self.issues.push(at, format!("Syntax error: {what} input '{text}' expecting {{'{symbol}', ','}}"));
        Err(Stop)
    }

    fn unexpected(&mut self, wanted: &str) -> Stop {
        let Lexeme { text, at, token } = self.peek();
        let repaired = token != Token::End && wanted == "<EOF>" && self.ahead(1).token == Token::End;
        let what = if repaired { "extraneous" } else { "mismatched" };
        self.issues.push(at, format!("Syntax error: {what} input '{text}' expecting {wanted}"));
        Stop
    }

    fn no_viable(&mut self, before: &str) -> Stop {
        let Lexeme { text, at, token } = self.peek();
        let text = if token == Token::End { "" } else { text };
        self.issues.push(at, format!("Syntax error: no viable alternative at input '{before}{text}'"));
        Stop
    }

    fn too_deep(&mut self, message: String) -> Stop {
        self.issues.push(None, message);
        Stop
    }

    pub fn make(&mut self, at: u32, kind: Kind) -> Parsed {
        self.ids += 1;
        let mut depth = 0;
        let expr = Expr { id: self.ids - 1, at, depth: 0, kind };
        expr.each_part(&mut |part| depth = depth.max(part.depth));
        let nests = match &expr.kind {
            Kind::Select { .. } => true,
            Kind::Call(call) => call.target.is_some() || call.function.starts_with('_'),
            _ => false,
        };
        let depth = depth + u16::from(nests);
        if usize::from(depth) > DEPTH_MAX {
            return Err(self.too_deep("max recursion depth exceeded".to_owned()));
        }
        if self.ids as usize > NODES_MAX {
            return Err(self.too_deep("expression is too large after its macros are expanded".to_owned()));
        }
        Ok(Expr { depth, ..expr })
    }

    pub fn call(&mut self, at: u32, function: &str, args: Vec<Expr>) -> Parsed {
        self.make(at, Kind::Call(Call { function: function.to_owned(), target: None, args }))
    }

    fn expression(&mut self) -> Parsed {
        self.nesting += 1;
        if self.nesting > DEPTH_MAX {
            return Err(self.too_deep(format!("expression recursion limit exceeded: {DEPTH_MAX}")));
        }
        let condition = self.logical("||", "_||_")?;
        let expr = match self.take("?") {
            Some(operator) => {
                let yes = self.logical("||", "_||_")?;
                self.expect(":")?;
                let no = self.expression()?;
                self.call(operator.at, "_?_:_", vec![condition, yes, no])?
            }
            None => condition,
        };
        self.nesting -= 1;
        Ok(expr)
    }

    /// `a || b || c` and `a && b && c` are one call each.
    fn logical(&mut self, symbol: &str, function: &str) -> Parsed {
        let part = |parser: &mut Self| match symbol {
            "||" => parser.logical("&&", "_&&_"),
            _ => parser.binary(0),
        };
        let first = part(self)?;
        let Some(operator) = self.take(symbol) else { return Ok(first) };
        let mut terms = vec![first, part(self)?];
        while self.take(symbol).is_some() {
            terms.push(part(self)?);
        }
        self.call(operator.at, function, terms)
    }

    fn binary(&mut self, level: usize) -> Parsed {
        let Some(operators) = OPERATORS.get(level) else { return self.unary() };
        let mut left = self.binary(level + 1)?;
        loop {
            let Token::Symbol(symbol) = self.peek().token else { return Ok(left) };
            let Some((_, function)) = operators.iter().find(|(one, _)| *one == symbol) else { return Ok(left) };
            let at = self.advance().at;
            let right = self.binary(level + 1)?;
            left = self.call(at, function, vec![left, right])?;
        }
    }

    fn unary(&mut self) -> Parsed {
        for (symbol, function) in [("!", "!_"), ("-", "-_")] {
            let number = symbol == "-" && matches!(self.ahead(1).token, Token::Int | Token::Double);
            if !self.is(symbol) || number {
                continue;
            }
            let at = self.advance().at;
            let mut count = 1;
            while self.take(symbol).is_some() {
                count += 1;
            }
            if self.peek().token == Token::End {
                return Err(self.no_operand(symbol));
            }
            let operand = self.member()?;
            return if count % 2 == 0 { Ok(operand) } else { self.call(at, function, vec![operand]) };
        }
        self.member()
    }

    /// Skips one stray token after an opening bracket, if the next token is a valid start.
    fn begin(&mut self, close: &str, wanted: &str) -> Parsed<()> {
        let begins = |parser: &Self, token| {
            parser.starts(token) || matches!(token, Token::Symbol(symbol) if symbol == close || symbol == "?")
        };
        let Lexeme { token, text, at } = self.peek();
        if begins(self, token) {
            return Ok(());
        }
        if token == Token::End || !begins(self, self.ahead(1).token) {
            return Err(self.unexpected(wanted));
        }
        self.issues.push(at, format!("Syntax error: extraneous input '{text}' expecting {wanted}"));
        self.advance();
        Ok(())
    }

    fn no_operand(&mut self, symbol: &str) -> Stop {
        let at = self.peek().at;
        if symbol == "!" {
            self.issues.push(at, format!("Syntax error: extraneous input '<EOF>' expecting {STARTS}"));
            return Stop;
        }
        self.issues.push(at, "Syntax error: no viable alternative at input '-'");
        self.unexpected(STARTS)
    }

    fn member(&mut self) -> Parsed {
        let mut expr = self.primary()?;
        loop {
            if let Some(dot) = self.take(".") {
                expr = self.selection(expr, dot.at)?;
            } else if let Some(bracket) = self.take("[") {
                let function = if self.take("?").is_some() { "_[?_]" } else { "_[_]" };
                if !self.starts(self.peek().token) {
                    return Err(self.unexpected(INDEX_STARTS));
                }
                let index = self.expression()?;
                self.expect("]")?;
                expr = self.call(bracket.at, function, vec![expr, index])?;
            } else {
                return Ok(expr);
            }
        }
    }

    fn selection(&mut self, operand: Expr, dot: u32) -> Parsed {
        let optional = self.take("?").is_some();
        let name = self.peek();
        match name.token {
            Token::Identifier => (),
            Token::Escaped => {
                self.issues.push(name.at, "unsupported syntax: '`'");
                return Err(Stop);
            }
            Token::Symbol("true" | "false" | "null") => return Err(self.unexpected("IDENTIFIER")),
            _ => return Err(self.no_viable(if optional { ".?" } else { "." })),
        }
        self.advance();
        if optional {
            let field = self.make(name.at, Kind::Literal(Literal::String(name.text.to_owned())))?;
            return self.call(dot, "_?._", vec![operand, field]);
        }
        let Some(open) = self.take("(") else {
            return self.make(dot, Kind::Select { operand: operand.into(), field: name.text.to_owned(), test: false });
        };
        let args = self.arguments()?;
        let call = Call { function: name.text.to_owned(), target: Some(operand.into()), args };
        macros::expand(self, open.at, call)
    }

    fn arguments(&mut self) -> Parsed<Vec<Expr>> {
        let mut args = Vec::new();
        if self.take(")").is_some() {
            return Ok(args);
        }
        self.begin(")", ARGUMENT_STARTS)?;
        loop {
            args.push(self.expression()?);
            if self.take(",").is_none() {
                break;
            }
        }
        self.expect(")")?;
        Ok(args)
    }

    fn primary(&mut self) -> Parsed {
        let lexeme = self.peek();
        match lexeme.token {
            Token::Symbol("(") => {
                self.advance();
                let expr = self.expression()?;
                self.expect(")")?;
                Ok(expr)
            }
            Token::Symbol("[") => self.list(),
            Token::Symbol("{") => self.map(),
            Token::Symbol(".") | Token::Identifier => self.name(),
            Token::Symbol("-") if matches!(self.ahead(1).token, Token::Int | Token::Double) => self.literal(),
            Token::Symbol("true" | "false" | "null") => {
                let text = self.advance().text;
                let literal = if text == "null" { Literal::Null } else { Literal::Bool(text == "true") };
                self.make(lexeme.at, Kind::Literal(literal))
            }
            Token::Int | Token::Uint | Token::Double | Token::String | Token::Bytes => self.literal(),
            _ if self.starts(self.ahead(1).token) => {
                let text = lexeme.text;
                self.issues.push(lexeme.at, format!("Syntax error: extraneous input '{text}' expecting {STARTS}"));
                self.advance();
                self.primary()
            }
            _ => {
                let stop = self.unexpected(STARTS);
                // Upstream drops the token and retries, unless the token may close the enclosing construct.
                let ends =
                    matches!(lexeme.token, Token::Symbol(")" | "]" | "}" | ":" | ",") | Token::End | Token::Escaped);
                if !ends && self.ahead(1).token == Token::End {
                    self.advance();
                    return Err(self.unexpected(STARTS));
                }
                Err(stop)
            }
        }
    }

    fn starts(&self, token: Token) -> bool {
        match token {
            Token::Symbol(symbol) => matches!(symbol, "[" | "{" | "(" | "." | "-" | "!" | "true" | "false" | "null"),
            _ => is_value(token),
        }
    }

    fn name(&mut self) -> Parsed {
        let start = self.peek();
        // A leading dot changes nothing, because the container (CEL's namespace) is empty.
        self.take(".");
        if self.peek().token != Token::Identifier {
            return Err(self.no_viable("."));
        }
        let name = self.peek();
        if let Some(object) = self.structure()? {
            return Ok(object);
        }
        self.advance();
        let open = self.take("(");
        if is_reserved(name.text) {
            if open.is_some() {
                self.arguments()?;
            }
            self.issues.push(start.at, format!("reserved identifier: {}", name.text));
            // Upstream continues parsing after this error.
            return self.make(start.at, Kind::Literal(Literal::Null));
        }
        match open {
            None => self.make(name.at, Kind::Ident(name.text.to_owned())),
            Some(open) => {
                let args = self.arguments()?;
                macros::expand(self, open.at, Call { function: name.text.to_owned(), target: None, args })
            }
        }
    }

    /// Parses `a.b.C{...}`, if the input continues with one.
    fn structure(&mut self) -> Parsed<Option<Expr>> {
        let mut length = 1;
        while self.ahead(length).token == Token::Symbol(".") && self.ahead(length + 1).token == Token::Identifier {
            length += 2;
        }
        if self.ahead(length).token != Token::Symbol("{") {
            return Ok(None);
        }
        let mut name = String::new();
        (0..length).for_each(|_| name.push_str(self.advance().text));
        let open = self.advance().at;
        let mut fields = Vec::new();
        while !self.is("}") {
            let optional = self.take("?").is_some();
            let field = self.peek();
            match field.token {
                Token::Identifier => self.next += 1,
                _ if optional => return Err(self.unexpected("{IDENTIFIER, ESC_IDENTIFIER}")),
                _ => return Err(self.unexpected("{'}', ',', '?', IDENTIFIER, ESC_IDENTIFIER}")),
            }
            let colon = self.expect(":")?;
            let value = self.expression()?;
            fields.push(Field { at: colon.at, name: field.text.to_owned(), value, optional });
            if self.take(",").is_none() {
                break;
            }
        }
        self.close("}")?;
        self.make(open, Kind::Struct { name, fields }).map(Some)
    }

    fn list(&mut self) -> Parsed {
        let open = self.advance().at;
        let mut elements = Vec::new();
        // A comma may stand alone.
        let alone = self.take(",").is_some();
        while !self.is("]") && !alone {
            if elements.is_empty() {
                self.begin("]", ITEM_STARTS)?;
            }
            let optional = self.take("?").is_some();
            elements.push(Element { value: self.expression()?, optional });
            if self.take(",").is_none() {
                break;
            }
            if self.is(",") {
                return Err(self.unexpected("']'"));
            }
            if self.peek().token == Token::End {
                self.expect("]")?;
                return Err(Stop);
            }
        }
        self.close("]")?;
        self.make(open, Kind::List(elements))
    }

    fn map(&mut self) -> Parsed {
        let open = self.advance().at;
        let mut entries = Vec::new();
        let alone = self.take(",").is_some();
        while !self.is("}") && !alone {
            if entries.is_empty() {
                self.begin("}", ENTRY_STARTS)?;
            }
            let optional = self.take("?").is_some();
            let key = self.expression()?;
            self.expect(":")?;
            entries.push(Entry { key, value: self.expression()?, optional });
            if self.take(",").is_none() {
                break;
            }
        }
        self.close("}")?;
        self.make(open, Kind::Map(entries))
    }

    /// A number, string or bytes; numbers may have a minus before them.
    fn literal(&mut self) -> Parsed {
        let start = self.peek();
        let sign = if self.take("-").is_some() { "-" } else { "" };
        let Lexeme { token, text, .. } = self.advance();
        let found = match token {
            Token::Int => literal::int(&format!("{sign}{text}")).map(Literal::Int).ok_or("invalid int literal"),
            Token::Uint => literal::uint(&text[..text.len() - 1]).map(Literal::Uint).ok_or("invalid uint literal"),
            Token::Double => {
                let value = format!("{sign}{text}").parse().ok().filter(|value: &f64| value.is_finite());
                value.map(Literal::Double).ok_or("invalid double literal")
            }
            Token::Bytes => literal::unquote(text, true).map(Literal::Bytes),
            _ => {
                literal::unquote(text, false).map(|bytes| Literal::String(String::from_utf8_lossy(&bytes).into_owned()))
            }
        };
        let literal = found.unwrap_or_else(|message| {
            self.issues.push(start.at, message);
            Literal::Null
        });
        self.make(start.at, Kind::Literal(literal))
    }

    /// A copy with ids of its own, so that its types and sizes are its own too.
    pub fn copy(&mut self, expr: &Expr) -> Parsed {
        let mut copy = expr.clone();
        self.renumber(&mut copy);
        if self.ids as usize > NODES_MAX {
            return Err(self.too_deep("expression is too large after its macros are expanded".to_owned()));
        }
        Ok(copy)
    }

    fn renumber(&mut self, expr: &mut Expr) {
        expr.id = self.ids;
        self.ids += 1;
        match &mut expr.kind {
            Kind::Literal(_) | Kind::Ident(_) => (),
            Kind::Select { operand, .. } => self.renumber(operand),
            Kind::Call(call) => {
                call.target.iter_mut().for_each(|target| self.renumber(target));
                call.args.iter_mut().for_each(|arg| self.renumber(arg));
            }
            Kind::List(elements) => elements.iter_mut().for_each(|element| self.renumber(&mut element.value)),
            Kind::Map(entries) => entries.iter_mut().for_each(|entry| {
                self.renumber(&mut entry.key);
                self.renumber(&mut entry.value);
            }),
            Kind::Struct { fields, .. } => fields.iter_mut().for_each(|field| self.renumber(&mut field.value)),
            Kind::Fold(fold) => {
                let fold = &mut **fold;
                for part in [&mut fold.range, &mut fold.init, &mut fold.condition, &mut fold.step, &mut fold.result] {
                    self.renumber(part);
                }
            }
        }
    }
}

/// Whether the token is a literal or name.
fn is_value(token: Token) -> bool {
    !matches!(token, Token::Symbol(_) | Token::End | Token::Escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_stop_exactly_at_their_limit() {
        let issues = &mut Issues::default();
        let lexemes = tokens("1", issues);
        let ids = Id::try_from(NODES_MAX - 2).expect("an id");
        let mut parser = Parser { lexemes, next: 0, nesting: 0, ids, options: Options::default(), issues };

        let mut add_node = || parser.make(0, Kind::Literal(Literal::Null)).is_ok();
        assert_eq!([add_node(), add_node(), add_node()], [true, true, false]);
    }
}
