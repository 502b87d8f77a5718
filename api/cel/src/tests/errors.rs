use crate::{Environment, Schema, Variables};

#[track_caller]
fn check(text: &str, want: &[&str]) {
    let environment = Environment::new().variable("x", Schema::any());
    let error = environment.compile(text).expect_err("does not compile").to_string();
    let found: Vec<&str> =
        error.lines().filter_map(|line| line.split_once("ERROR: <input>:").map(|(_, rest)| rest)).collect();
    assert_eq!(found, want, "{text}");
}

const STARTS: &str = "expecting {'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

#[test]
fn errors_are_those_of_upstream() {
    check("y", &["1:1: undeclared reference to 'y' (in container '')"]);
    check("f(1)", &["1:2: undeclared reference to 'f' (in container '')"]);
    check("1 + 'a'", &["1:3: found no matching overload for '_+_' applied to '(int, string)'"]);
    check("'a'.size(1)", &["1:9: found no matching overload for 'size' applied to 'string.(int)'"]);
    check("1 && true", &["1:1: expected type 'bool' but found 'int'"]);
    check("[1, 'a']", &["1:5: expected type 'int' but found 'string'"]);
    check(
        "1.all(x, true)",
        &["1:1: expression of type 'int' cannot be range of a comprehension (must be list, map, or dynamic)"],
    );
    check("[1].all(1, true)", &["1:9: argument must be a simple name"]);
    check("has(x)", &["1:5: invalid argument to has() macro"]);
    check("duration('1')", &["1:10: invalid duration argument"]);
    check("if", &["1:1: reserved identifier: if"]);
    check("99999999999999999999", &["1:1: invalid int literal"]);
    check("x.true", &["1:3: Syntax error: mismatched input 'true' expecting IDENTIFIER"]);
    check("1 +", &[&format!("1:4: Syntax error: mismatched input '<EOF>' {STARTS}")]);
    check(
        "x = 1",
        &[
            "1:3: Syntax error: token recognition error at: '= '",
            "1:5: Syntax error: extraneous input '1' expecting <EOF>",
        ],
    );
    check("(1", &["1:3: Syntax error: missing ')' at '<EOF>'"]);
    check("f(1 2)", &["1:5: Syntax error: extraneous input '2' expecting ')'"]);
    check("[1 2]", &["1:4: Syntax error: extraneous input '2' expecting {']', ','}"]);
    check("x ? 1", &["1:6: Syntax error: mismatched input '<EOF>' expecting ':'"]);
    check("x > 0 and x < 3", &["1:7: Syntax error: mismatched input 'and' expecting <EOF>"]);
    check("{x}", &["1:3: Syntax error: mismatched input '}' expecting ':'"]);
}

#[test]
fn nothing_is_too_deep_or_too_large() {
    let cases = [
        ("(".repeat(1000) + "1", "expression recursion limit exceeded: 250"),
        ("1".to_owned() + &" + 1".repeat(1000), "max recursion depth exceeded"),
        ("a".to_owned() + &".a".repeat(1000), "max recursion depth exceeded"),
        (" ".repeat(200_000), "expression code point size exceeds limit: size: 200000, limit 100000"),
        ("x".to_owned() + &".optMap(x, x)".repeat(40), "expression is too large after its macros are expanded"),
        ("[1]".to_owned() + &".map(x, {x: x})".repeat(100), "the types of the expression are too large"),
    ];
    for (text, want) in cases {
        let error = Environment::new().variable("x", Schema::any()).compile(&text).expect_err(want).to_string();
        assert!(error.contains(want), "{want}: {}", &error[..error.len().min(300)]);
    }
}

/// Evaluates the expression over an object with a long string, long bytes, and a thousand numbers.
fn over_much(text: &str) -> String {
    let object = serde_json::json!({"text": "a".repeat(1_000_000), "bytes": "YWFh".repeat(250_000), "list": (0..1000).collect::<Vec<_>>()});
    let schema = serde_json::json!({"type": "object", "properties": {"text": {"type": "string"},
        "bytes": {"type": "string", "format": "byte"}, "list": {"type": "array", "items": {"type": "integer"}}}});
    let schema = Schema::from_openapi(&schema, "selfType", false).expect("a schema");
    let environment = Environment::new().variable("self", schema);
    super::run(&environment, text, &Variables::new().json("self", &object))
}

#[test]
fn work_that_costs_do_not_see_is_bounded() {
    assert_eq!(over_much("self.list.all(x, x > 500 || size(self.text) > x)"), "true");
    for text in [
        "self.list.all(x, size(self.text) > x)",
        "self.list.all(x, self.text.charAt(x) == 'a')",
        "self.list.all(x, self.text != '')",
        "self.list.all(x, !(self.text in ['a', 'b']))",
        "self.list.all(x, size(self.bytes) > x)",
        "self.list.all(x, !['b', 'c', 'd'].exists(y, 'a'.matches(y + string(x))))",
        r"self.list.all(x, !'a'.matches('\\pL{1000}' + string(x)))",
    ] {
        assert_eq!(over_much(text), "!operation cancelled: actual cost limit exceeded", "{text}");
    }
}

#[test]
fn patterns_of_an_expression_share_its_memory() {
    let compile = |count: usize| {
        let patterns: Vec<String> = (0..count).map(|number| format!(r"'a'.matches('\\pL{{60}}{number}')")).collect();
        Environment::new().compile(&patterns.join(" || ")).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(compile(3), Ok(()));
    assert!(compile(200).is_err_and(|error| error.contains("expression too large")));
}

#[test]
fn patterns_of_an_expression_share_one_limit_on_classes() {
    let compile = |patterns: Vec<String>| {
        let calls: Vec<String> = patterns.iter().map(|pattern| format!("'a'.matches(r'{pattern}')")).collect();
        Environment::new().compile(&calls.join(" || ")).map(drop).map_err(|error| error.to_string())
    };
    let is_rejected = |patterns| compile(patterns).is_err_and(|error| error.contains("Unicode classes"));
    assert!(is_rejected(vec![format!("(?i){}", r"\p{Any}".repeat(1400))]));
    assert!(is_rejected((0..33).map(|number| format!(r"(?i)\p{{Greek}}{number}")).collect()));
    assert_eq!(compile(vec![r"(?i)\p{Greek}".to_owned(); 33]), Ok(()), "the same pattern counts once");
}

#[test]
fn classes_of_computed_patterns_count_as_effort() {
    let numbers: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let text = format!(r"[{}].exists(n, 'a'.matches(r'(?i)\p{{Greek}}' + string(n)))", numbers.join(","));
    assert_eq!(over_much(&text), "!operation cancelled: actual cost limit exceeded");
}
