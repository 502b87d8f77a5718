//! Tests of the scanner on a small crate with the modules `low` and `high`.

use super::{compat_uses, violations};

const ROOT: &str = "mod compat; mod high; mod low; pub use high::Top; #[cfg(test)] mod tests;";

/// Returns the violations of `layers` if `low/inner.rs` has this source.
fn scan(layers: &[&str], inner: &str) -> Vec<String> {
    violations(layers, &|file| match file {
        "lib.rs" => Some(ROOT.into()),
        "compat.rs" => Some("pub use crate::high::Top as Old;".into()),
        "high.rs" => Some("use crate::low::inner; pub struct Top;".into()),
        "low/mod.rs" => Some("pub mod inner;".into()),
        "low/inner.rs" => Some(inner.into()),
        _ => None,
    })
}

fn check(inner: &str) -> Vec<String> {
    scan(&["low", "high"], inner)
}

#[test]
fn an_upward_import_is_reported_in_every_spelling() {
    for source in [
        "use crate::high::Top;",
        "pub use crate::high::Top as Other;",
        "use crate::{low::{self, A as B}, high::{Top},};",
        "use {std::fmt, crate::high::Top};",
        "use super::super::high::Top;",
        "use super::{A, super::high::Top};",
        "mod nested { use super::super::super::high::Top; }",
        "fn f<'a>(_: &'a str) { g('\"', '\\'', \"\\\\\", r\"\\\", \"//\"); for _ in crate::high::Top::<u8>::ALL {} }",
        "#[cfg(test)] mod tests { fn f() { g('{') } } use crate::high::Top;",
        "struct A { #[cfg(test)] a: u8, b: crate::high::Top }",
        "#[cfg(not(test))] use crate::high::Top;",
    ] {
        assert_eq!(check(source), ["low/inner.rs: low is below high, but imports high::Top"], "{source}");
    }
}

#[test]
fn the_crate_root_and_compat_are_no_way_around() {
    for source in
        ["use crate::Top;", "use crate::*;", "use super::super::Top;", "use crate as root;", "use crate::compat::Old;"]
    {
        assert!(matches!(&check(source)[..], [only] if only.contains("is in no layer")), "{source}");
    }
}

#[test]
fn comments_literals_and_test_code_are_ignored() {
    for source in [
        "use super::A; use crate::low::*; pub(crate) fn f() {} pub(in crate::low) fn g() {}",
        "/// [`crate::high::Top`]\n/* /* */ crate::high::Top */",
        "const A: [&str; 2] = [\"\\\" crate::high::Top\", r#\"\" crate::high::Top\"#];",
        "#[cfg(test)] pub(crate) mod tests { use crate::high::Top; }",
        "#[cfg(test)] #[inline] fn f() -> Result<u8, u8> { crate::high::f() }",
        "#[doc(hidden)] pub use crate::compat::inner::*;",
    ] {
        assert_eq!(check(source), [""; 0], "{source}");
    }
}

#[test]
fn a_submodule_can_have_a_layer_of_its_own() {
    let found = scan(&["low::inner", "low", "high"], "use super::A;");
    assert_eq!(found, ["low/inner.rs: low::inner is below low, but imports low::A"]);
}

#[test]
fn the_table_must_match_the_modules() {
    assert_eq!(scan(&["low", "gone"], ""), ["module high is missing in the layer table", "layer gone is not a module"]);
}

#[test]
fn import_cycle_is_reported_in_either_order() {
    for layers in [["low", "high"], ["high", "low"]] {
        assert_eq!(scan(&layers, "use crate::high::Top;").len(), 1, "{layers:?}");
    }
}

#[test]
fn compat_may_only_be_reexported() {
    let uses = |source: &str| compat_uses(&|_| Some(format!("mod compat; {source}")));
    for source in [
        "use compat::Old;",
        "pub(crate) use self::compat::Old;",
        "fn f() -> compat::Old {}",
        "mod a { use super::compat::Old; }",
        "mod a { use crate::{b, compat::Old}; }",
    ] {
        assert_eq!(uses(source), ["lib.rs: product code uses compat::Old"], "{source}");
    }
    for source in ["pub use compat::{A, B};", "mod a { pub use crate::compat::a::*; }", "#[cfg(test)] use compat::Old;"]
    {
        assert_eq!(uses(source), [""; 0], "{source}");
    }
}
