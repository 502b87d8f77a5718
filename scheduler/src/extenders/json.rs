//! Reads JSON as Go reads it into a struct: field names are case-insensitive, null means empty, and unknown fields are
//! skipped. Pure.
//!
//! Invariant: no tree is built, so a response takes no more memory than its text, whatever it contains.

use std::fmt;

use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

pub(super) const MALFORMED: &str = "the response is not the JSON of the protocol";

/// A value that is not yet read; `None` if it is null or missing.
#[derive(Clone, Copy)]
pub(super) struct Json<'a>(Option<&'a RawValue>);

impl<'a> Json<'a> {
    /// Parses the first value in `text`. As in Go, anything after it is ignored.
    pub fn parse(text: &'a str) -> Result<Self, &'static str> {
        let first = serde_json::Deserializer::from_str(text).into_iter().next();
        first.and_then(Result::ok).map(Self).ok_or(MALFORMED)
    }

    pub fn is_null(self) -> bool {
        self.0.is_none()
    }

    /// A string or a number; the empty one for null.
    pub fn read<T: Default + serde::Deserialize<'a>>(self) -> Result<T, &'static str> {
        self.0.map_or_else(|| Ok(T::default()), |raw| serde_json::from_str(raw.get()).map_err(|_| MALFORMED))
    }

    /// The fields of these names.
    pub fn fields<const N: usize>(self, names: [&str; N]) -> Result<[Self; N], &'static str> {
        let mut found = [Self(None); N];
        self.members(|key, value| {
            if let Some(at) = names.iter().position(|name| name.eq_ignore_ascii_case(key)) {
                found[at] = value;
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Calls `each` for the members of an object, until it fails.
    pub fn members(self, mut each: impl FnMut(&str, Self) -> Result<(), &'static str>) -> Result<(), &'static str> {
        self.walk('{', &mut each)
    }

    /// Calls `each` for the items of a list, until it fails.
    pub fn items(self, mut each: impl FnMut(Self) -> Result<(), &'static str>) -> Result<(), &'static str> {
        self.walk('[', &mut |_, item| each(item))
    }

    fn walk(self, opening: char, each: Each<'_, 'a>) -> Result<(), &'static str> {
        let Some(raw) = self.0 else { return Ok(()) };
        if !raw.get().starts_with(opening) {
            return Err(MALFORMED);
        }
        let mut walk = Walk { each, error: MALFORMED };
        raw.deserialize_any(&mut walk).map_err(|_| walk.error)
    }
}

type Each<'e, 'a> = &'e mut dyn FnMut(&str, Json<'a>) -> Result<(), &'static str>;

struct Walk<'e, 'a> {
    each: Each<'e, 'a>,
    /// Why the walk ended early, if it does.
    error: &'static str,
}

impl<'a> Walk<'_, 'a> {
    fn step<E: Error>(&mut self, key: &str, value: Option<&'a RawValue>) -> Result<(), E> {
        (self.each)(key, Json(value)).inspect_err(|error| self.error = error).map_err(E::custom)
    }
}

impl<'a> Visitor<'a> for &mut Walk<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a list")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some((key, value)) = members.next_entry::<String, _>()? {
            self.step::<A::Error>(&key, value)?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element()? {
            self.step::<A::Error>("", item)?;
        }
        Ok(())
    }
}
