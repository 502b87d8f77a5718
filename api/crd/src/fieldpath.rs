//! Paths to one field of a schema (`.spec.host`, `.data['a.b']`), for selectable fields and the `fieldPath` of
//! validation rules.

use pintle_api::tree;
use serde_json::Value;

/// A field that a path leads to.
#[derive(Debug)]
pub(crate) struct Found<'a> {
    /// As errors write it: `spec.host`, `data[a.b]`.
    pub path: String,
    /// The field names along the path.
    pub names: Vec<String>,
    pub schema: &'a Value,
}

/// Follows `path` from `schema`. `brackets` allows names written as `['name']`.
///
/// # Errors
/// The path is invalid. The message is upstream's.
pub(crate) fn find<'a>(schema: &'a Value, path: &str, brackets: bool) -> Result<Found<'a>, String> {
    let mut found = Found { path: String::new(), names: Vec::new(), schema };
    let mut rest = path;
    while let Some(delimiter) = rest.chars().next() {
        let after = &rest[delimiter.len_utf8()..];
        let name;
        (name, rest) = match delimiter {
            '.' => {
                let end = after.find(['.', '[', ']']).unwrap_or(after.len());
                // A dot is always followed by a token, even if that is the next delimiter.
                let end = if end == 0 { after.chars().next().map_or(0, char::len_utf8) } else { end };
                (after[..end].to_owned(), &after[end..])
            }
            '[' if !brackets => return Err("array notation is not allowed".to_owned()),
            '[' => quoted(after)?,
            _ => {
                let end = rest.find(['.', '[', ']']).filter(|end| *end > 0).unwrap_or(rest.len());
                return Err(format!("expected [ or . but got: {}", &rest[..end]));
            }
        };
        if name.is_empty() {
            return Err("unexpected end of JSON path".to_owned());
        }
        step(&mut found, name)?;
    }
    Ok(found)
}

fn step(found: &mut Found<'_>, name: String) -> Result<(), String> {
    let missing = || "does not refer to a valid field".to_owned();
    if let Some(properties) = tree::map(found.schema, "/properties").filter(|map| !map.is_empty()) {
        if !found.path.is_empty() {
            found.path.push('.');
        }
        found.path.push_str(&name);
        found.schema = properties.get(&name).ok_or_else(missing)?;
    } else {
        found.path.push_str(&format!("[{name}]"));
        found.schema =
            tree::at(found.schema, "/additionalProperties").filter(|values| values.is_object()).ok_or_else(missing)?;
    }
    found.names.push(name);
    Ok(())
}

/// After `[`: a name in single quotes, and `]`.
fn quoted(rest: &str) -> Result<(String, &str), String> {
    let Some(inner) = rest.strip_prefix('\'') else {
        let end = rest.find(['.', '[', ']']).unwrap_or(rest.len());
        return Err(format!("expected single quoted string but got {}", &rest[..end]));
    };
    let (mut name, mut letters) = (String::new(), inner.char_indices());
    while let Some((at, c)) = letters.next() {
        match c {
            '\'' => {
                let after = &inner[at + 1..];
                let after = after.strip_prefix(']').ok_or_else(|| match after.chars().next() {
                    None => "unexpected end of JSON path".to_owned(),
                    Some(other) => format!("expected ] but got {other}"),
                })?;
                return Ok((name, after));
            }
            '\\' => {
                let escaped = letters.next().map(|(_, c)| c);
                name.push(match escaped {
                    Some('a') => '\u{7}',
                    Some('b') => '\u{8}',
                    Some('f') => '\u{c}',
                    Some('n') => '\n',
                    Some('r') => '\r',
                    Some('t') => '\t',
                    Some('v') => '\u{b}',
                    Some(c @ ('\'' | '\\')) => c,
                    other => {
                        let other = other.map(String::from).unwrap_or_default();
                        return Err(format!("invalid string literal: invalid escape char \\{other}"));
                    }
                });
            }
            c => name.push(c),
        }
    }
    Err(format!("expected single quoted string but got {rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[track_caller]
    fn check(path: &str, want: Result<&str, &str>) {
        let schema = json!({"properties": {
            "spec": {"properties": {"a": {"type": "string"}, "b.c": {"type": "string"}}},
            "map": {"additionalProperties": {"type": "string"}}}});
        let found = find(&schema, path, true).map(|found| found.path);
        assert_eq!(found.as_deref().map_err(String::as_str), want, "{path}");
    }

    #[test]
    fn paths_lead_to_fields() {
        check(".spec.a", Ok("spec.a"));
        check(".spec['b.c']", Ok("spec.b.c"));
        check(".map.x", Ok("map[x]"));
        check(".map['it\\'s']", Ok("map[it's]"));
        check("", Ok(""));
        check(".spec.x", Err("does not refer to a valid field"));
        check("spec", Err("expected [ or . but got: spec"));
        check(".", Err("unexpected end of JSON path"));
        check(".map[0]", Err("expected single quoted string but got 0"));
        check(".map['a'", Err("unexpected end of JSON path"));
        check(".spec.a.b", Err("does not refer to a valid field"));
    }
}
