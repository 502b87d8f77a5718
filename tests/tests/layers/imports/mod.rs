//! Checks the order of the modules within a crate, by reading the `crate::` and `super::` paths in its source.
//!
//! The scanner follows the `mod` declarations from the crate root. It ignores comments, literals and `#[cfg(test)]`
//! items. The root itself and `compat` may import any layer. Other code names `compat` only to re-export old names.

mod table;
#[cfg(test)]
mod tests;
mod tokens;

pub use table::MODULE_LAYERS;

/// The module that holds the names of earlier releases.
const COMPAT: &str = "compat";

/// Returns the source of a file, given its path below `src/`.
pub type Read<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns one message for each violation of `layers`, which lists modules from the lowest to the highest.
///
/// A module belongs to the longest entry that it starts with, so `a::b` can have another layer than the rest of `a`.
/// A path that belongs to no entry is a violation too: a re-export at the crate root would hide its layer.
pub fn violations(layers: &[&str], read: Read<'_>) -> Vec<String> {
    let scan = Scan::of_crate(read);
    let layer_of = |path: &[String]| {
        let position = |name: String| layers.iter().position(|layer| *layer == name);
        (1..=path.len()).rev().find_map(|length| position(path[..length].join("::")))
    };
    let mut found = Vec::new();
    for module in scan.modules.iter().filter(|module| module.len() == 1 && layer_of(module).is_none()) {
        found.push(format!("module {} is missing in the layer table", module[0]));
    }
    for layer in layers.iter().copied().filter(|layer| !scan.modules.iter().any(|module| module.join("::") == *layer)) {
        found.push(format!("layer {layer} is not a module"));
    }
    for Import { file, from, to } in &scan.imports {
        let (Some(own), path) = (layer_of(from), to.join("::")) else { continue };
        match layer_of(to) {
            Some(other) if other <= own => (),
            Some(other) => {
                found.push(format!("{file}: {} is below {}, but imports {path}", layers[own], layers[other]))
            }
            None => found.push(format!("{file}: crate::{path} is in no layer; name the module that defines it")),
        }
    }
    found
}

/// Returns one message for each path into `compat` that is not a public re-export.
///
/// The scanner does not resolve names, so it misses an old name that is used through its re-export.
pub fn compat_uses(read: Read<'_>) -> Vec<String> {
    let imports = Scan::of_crate(read).imports.into_iter();
    let uses = imports.filter(|import| import.to.first().is_some_and(|module| module == COMPAT));
    uses.map(|Import { file, to, .. }| format!("{file}: product code uses {}", to.join("::"))).collect()
}

/// A path in the source. `from` and `to` start at the crate root.
struct Import {
    file: String,
    from: Vec<String>,
    to: Vec<String>,
}

struct Scan<'a> {
    read: Read<'a>,
    modules: Vec<Vec<String>>,
    imports: Vec<Import>,
}

impl<'a> Scan<'a> {
    fn of_crate(read: Read<'a>) -> Self {
        let mut scan = Self { read, modules: Vec::new(), imports: Vec::new() };
        scan.file(&[], if read("lib.rs").is_some() { "lib.rs" } else { "main.rs" });
        scan
    }

    fn file(&mut self, module: &[String], file: &str) {
        let source = (self.read)(file).unwrap_or_else(|| panic!("cannot read {file}"));
        self.items(module, file, &tokens::split(&source));
    }

    /// Scans the content of `module`, and the modules that it declares.
    fn items(&mut self, module: &[String], file: &str, tokens: &[&str]) {
        let mut at = 0;
        while at < tokens.len() {
            at += match &tokens[at..] {
                rest @ ["#", "[", "cfg", "(", "test", ")", "]", ..] => item_length(rest),
                rest @ ["mod", name, ";" | "{", ..] => {
                    let length = item_length(rest);
                    self.child(&[module, &[(*name).to_owned()]].concat(), file, &rest[2..length]);
                    length
                }
                rest @ (["pub", "use", "crate" | "self", "::", COMPAT, ..] | ["pub", "use", COMPAT, ..]) => {
                    item_length(rest)
                }
                // A visibility, `pub(in crate::a)`, imports nothing.
                ["(", "in", _, ..] => 3,
                rest @ ["crate" | "super" | COMPAT, "::" | "as", ..] => {
                    let mut targets = Vec::new();
                    let length = expand(rest, module.to_vec(), &mut targets);
                    let import = |to| Import { file: file.to_owned(), from: module.to_vec(), to };
                    self.imports.extend(targets.into_iter().map(import));
                    length
                }
                _ => 1,
            };
        }
    }

    /// Scans a declared module. `body` is its block in `file`, or `;` if it has a file of its own.
    fn child(&mut self, module: &[String], file: &str, body: &[&str]) {
        if module == [COMPAT] {
            return;
        }
        self.modules.push(module.to_vec());
        if body != [";"] {
            return self.items(module, file, body);
        }
        let (flat, folder) = (format!("{}.rs", module.join("/")), format!("{}/mod.rs", module.join("/")));
        self.file(module, if (self.read)(&flat).is_some() { &flat } else { &folder });
    }
}

/// Resolves the path or `use` tree at the start of `tokens` against `path`, and adds its leaves to `targets`. Returns
/// the number of tokens that it spans.
fn expand(tokens: &[&str], mut path: Vec<String>, targets: &mut Vec<Vec<String>>) -> usize {
    let mut at = 0;
    loop {
        match tokens[at] {
            "{" => {
                at += 1;
                while tokens[at] != "}" {
                    at += if tokens[at] == "," { 1 } else { expand(&tokens[at..], path.clone(), targets) };
                }
                return at + 1;
            }
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" | "<" => (),
            name => path.push(name.to_owned()),
        }
        match tokens.get(at + 1) {
            Some(&"::") if tokens[at] != "<" => at += 2,
            next => {
                targets.push(path);
                return at + if next == Some(&"as") { 3 } else { 1 };
            }
        }
    }
}

/// Returns the number of tokens in the item, statement or field at the start of `tokens`, with its attributes.
fn item_length(tokens: &[&str]) -> usize {
    // A comma ends a field or match arm. In an item it separates generic parameters.
    let (mut depth, mut is_item) = (0, false);
    for (at, token) in tokens.iter().enumerate() {
        match *token {
            "const" | "enum" | "fn" | "impl" | "let" | "static" | "struct" | "trait" | "type" => is_item = true,
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" if depth == 0 => return at,
            "}" if depth == 1 => return at + 1,
            ")" | "]" | "}" => depth -= 1,
            ";" if depth == 0 => return at + 1,
            "," if depth == 0 && !is_item => return at + 1,
            _ => (),
        }
    }
    tokens.len()
}
