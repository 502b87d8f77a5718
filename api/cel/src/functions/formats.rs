//! Named string formats: `format.dns1123Label().validate(name)` returns the errors, or `optional.none()`.

use pintle_api::names::{self, Rule};

use super::urls::Url;
use super::{Row, library_value, strings::string};
use crate::fault::{Fault, Outcome};
use crate::value::{Special, Timestamp, Value};

/// A named format, and the pattern length that the cost model uses for it.
#[derive(Debug)]
pub struct NamedFormat {
    pub name: &'static str,
    pub pattern_size: u64,
    errors: fn(&str) -> Vec<String>,
}

macro_rules! formats {
    ($($key:literal $name:literal $size:literal $errors:expr;)*) => {
        const FORMATS: &[(&str, NamedFormat)] =
            &[$(($key, NamedFormat { name: $name, pattern_size: $size, errors: $errors }),)*];
        pub(super) const TABLE: &[Row] = &[
            ("validate", "Format.format-validate(string) optional<list<string>>", validate),
            ("format.named", "format-named(string) optional<Format>", |_, args| {
                let name = string(args, 0)?;
                let found = FORMATS.iter().find(|(key, _)| *key == name);
                Ok(match found {
                    Some((_, format)) => Value::some(Special::Format(format).into()),
                    None => Value::Optional(None),
                })
            }),
            $((concat!("format.", $key), concat!($key, "() Format"), |_, _| named($key)),)*
        ];
    };
}

formats! {
    "dns1123Label" "DNS1123Label" 30 |text| Rule::Label.check(text, false);
    "dns1123Subdomain" "DNS1123Subdomain" 60 |text| Rule::Subdomain.check(text, false);
    "dns1035Label" "DNS1035Label" 30 |text| Rule::Label1035.check(text, false);
    "qualifiedName" "QualifiedName" 60 names::qualified_name;
    "dns1123LabelPrefix" "DNS1123LabelPrefix" 30 |text| Rule::Label.check(text, true);
    "dns1123SubdomainPrefix" "DNS1123SubdomainPrefix" 60 |text| Rule::Subdomain.check(text, true);
    "dns1035LabelPrefix" "DNS1035LabelPrefix" 30 |text| Rule::Label1035.check(text, true);
    "labelValue" "LabelValue" 40 names::label_value;
    "uri" "URI" 1103 |text| Url::parse(text).err().into_iter().collect();
    "uuid" "uuid" 70 |text| unless(is_uuid(text), "does not match the UUID format");
    "byte" "byte" 84 |text| unless(is_base64(text), "invalid base64");
    "date" "date" 71 |text| unless(Timestamp::parse_date(text).is_some(), "invalid date");
    "datetime" "datetime" 71 |text| unless(is_date_time(text), "invalid datetime");
}

fn named<'a>(key: &str) -> Outcome<'a> {
    let found = FORMATS.iter().find(|(name, _)| *name == key);
    found.map(|(_, format)| Special::Format(format).into()).ok_or_else(Fault::no_such_overload)
}

fn validate<'a>(_: &mut crate::evaluate::Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let Some(Special::Format(format)) = library_value(args, 0) else { return Err(Fault::no_such_overload()) };
    let errors = (format.errors)(string(args, 1)?);
    if errors.is_empty() {
        return Ok(Value::Optional(None));
    }
    Ok(Value::some(errors.into_iter().map(Value::from).collect::<Vec<_>>().into()))
}

fn unless(valid: bool, error: &str) -> Vec<String> {
    if valid { Vec::new() } else { vec![error.to_owned()] }
}

/// 8, 4, 4, 4 and 12 hexadecimal digits, each group but the first after a dash or none.
fn is_uuid(text: &str) -> bool {
    let mut rest = text.as_bytes();
    for (count, first) in [(8, true), (4, false), (4, false), (4, false), (12, false)] {
        if !first {
            rest = rest.strip_prefix(b"-").unwrap_or(rest);
        }
        match rest.split_at_checked(count) {
            Some((digits, after)) if digits.iter().all(u8::is_ascii_hexdigit) => rest = after,
            _ => return false,
        }
    }
    rest.is_empty()
}

fn is_base64(text: &str) -> bool {
    let digits = text.strip_suffix("==").or_else(|| text.strip_suffix('=')).unwrap_or(text);
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'+' || byte == b'/';
    !text.is_empty() && text.len().is_multiple_of(4) && digits.bytes().all(plain)
}

fn is_date_time(text: &str) -> bool {
    // Any one character may stand before the fraction of a second.
    let upper = text.to_ascii_uppercase();
    let point = upper.char_indices().nth(19).filter(|(_, c)| !matches!(c, 'Z' | '+' | '-'));
    match point {
        Some((at, c)) => Timestamp::parse(&format!("{}.{}", &upper[..at], &upper[at + c.len_utf8()..])).is_some(),
        None => Timestamp::parse(&upper).is_some(),
    }
}
