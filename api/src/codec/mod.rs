//! Decodes and encodes API objects: JSON, YAML and Kubernetes protobuf.
//!
//! Text goes through [`raw`] (parse), then [`conform`](mod@conform) (check against the schema); protobuf through
//! [`envelope`] and [`read`]. All end in the canonical form of [`settle`], so equal objects have equal trees in any
//! encoding. Output: [`write`] for protobuf, serde for text, [`frames`] for watch streams.
//!
//! Invariants: no input panics; depth, size and number of values are bounded by `limits`.

mod autoscaler;
mod conform;
mod convert;
mod envelope;
mod frames;
mod indentation;
mod leaf;
mod outline;
mod raw;
mod read;
mod settle;
mod status;
mod wire;
mod write;

#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde_json::{Map, Value};

use conform::{ConformError, Conformed};
use raw::Raw;

use crate::{
    kinds::{self, Kind, Rules},
    limits,
    schema::{self, Message},
    status::Status,
};

pub use convert::{from_storage, storage_kind, to_storage};
pub use frames::{watch_frame_json, watch_frame_protobuf};
pub(crate) use leaf::json_kind;
pub use leaf::{parse_duration, parse_time};
#[doc(hidden)]
pub use outline::Outline;
#[doc(hidden)]
pub use raw::{RESERVED_KEY, parse_untrusted};
pub use status::{complete_status, has_mandatory_status};
pub(crate) use wire::Writer;

/// First bytes of Kubernetes protobuf.
pub const MAGIC: &[u8] = b"k8s\0";

pub const JSON: &str = "application/json";
pub const YAML: &str = "application/yaml";
pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// Media types a body may have, as error messages list them.
pub const ACCEPTED: &[&str] = &[JSON, YAML, PROTOBUF];

/// The handling of unknown and duplicate fields (`fieldValidation=`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    Ignore,
    /// The default if the request does not set it.
    #[default]
    Warn,
    Strict,
}

impl FieldValidation {
    /// Parses the query parameter; `None` if it is not one of the three values. Empty means the default.
    pub fn parse(word: &str) -> Option<Self> {
        match word {
            "" | "Warn" => Some(Self::Warn),
            "Ignore" => Some(Self::Ignore),
            "Strict" => Some(Self::Strict),
            _ => None,
        }
    }
}

/// A checked object.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    /// Known fields have the types of the schema; `kind` and `apiVersion` are there.
    pub object: Value,
    /// Texts for `Warning` headers.
    pub warnings: Vec<String>,
}

/// The encoding of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Yaml,
    Protobuf,
}

impl Encoding {
    /// The encoding of a media type, ignoring its parameters; `None` if it is unsupported.
    pub fn of_media_type(media_type: &str) -> Option<Self> {
        let essence = media_type.split(';').next().unwrap_or_default().trim();
        match essence.to_ascii_lowercase().as_str() {
            JSON => Some(Self::Json),
            YAML | "application/x-yaml" | "text/yaml" | "application/apply-patch+yaml" => Some(Self::Yaml),
            PROTOBUF => Some(Self::Protobuf),
            _ => None,
        }
    }
}

/// Decodes a request body that must be a `kind`. A missing content type means JSON.
///
/// # Errors
/// The Status to respond with: 413 if too large, 415 for an unknown media type, 400 for invalid content.
pub fn decode(
    kind: &Kind,
    content_type: Option<&str>,
    body: &[u8],
    validation: FieldValidation,
) -> Result<Decoded, Status> {
    if body.len() > limits::BODY_BYTES_MAX {
        return Err(Status::too_large(limits::BODY_BYTES_MAX));
    }
    let media_type = content_type.filter(|c| !c.trim().is_empty()).unwrap_or(JSON);
    let unrecognized = |why: String| {
        let excerpt = excerpt(body);
        bad_request(format!("the object provided is unrecognized (must be of type {}): {why} ({excerpt})", kind.kind()))
    };
    let parsed = match Encoding::of_media_type(media_type) {
        None => return Err(Status::unsupported_media_type(ACCEPTED)),
        Some(Encoding::Protobuf) if kind.rules().is_some() => {
            return Err(Status::unsupported_media_type(&[JSON, YAML]));
        }
        Some(Encoding::Protobuf) => return decode_protobuf(kind, body, validation, unrecognized),
        Some(Encoding::Json) => raw::json(body).map_err(|e| unrecognized(format!("couldn't get version/kind; {e}"))),
        Some(Encoding::Yaml) => raw::yaml(body).map_err(|e| unrecognized(e.to_string())),
    }?;
    from_tree(kind, parsed.value, &parsed.duplicates, &[], validation)
}

/// Checks a tree that did not come directly from a request body, such as a patch result or a stored object.
///
/// # Errors
/// 400, as [`decode`].
pub fn conform(kind: &Kind, object: Value, validation: FieldValidation) -> Result<Decoded, Status> {
    conform_patched(kind, object, &[], validation)
}

/// Like [`conform`]; `notes` are the duplicate-key reports from [`parse_noting`] for the patch.
///
/// # Errors
/// 400, as [`decode`].
pub fn conform_patched(
    kind: &Kind,
    object: Value,
    notes: &[String],
    validation: FieldValidation,
) -> Result<Decoded, Status> {
    // The parsers bound the depth of bodies; this bounds patch results, including their free-form parts.
    if is_deeper_than(&object, limits::DEPTH_MAX) {
        return Err(bad_request(format!("the object is nested more than {} levels deep", limits::DEPTH_MAX)));
    }
    from_tree(kind, object, &[], notes, validation)
}

/// Checks the `metadata` of an embedded object of unknown kind. Returns it as a canonical `ObjectMeta`, and the paths
/// of the unknown fields that were dropped.
///
/// # Errors
/// Go's message for the first field of the wrong type.
pub fn conform_metadata(metadata: Value) -> Result<(Value, Vec<String>), String> {
    let Some(message) = schema::message("meta.v1.ObjectMeta") else { return Ok((metadata, Vec::new())) };
    // Null counts as absent.
    let metadata = if metadata.is_null() { Value::Object(Map::new()) } else { metadata };
    let done = conform::conform(message, metadata, &[]).map_err(|error| error.to_string())?;
    let path = |report: String| Some(report.strip_prefix("unknown field \"")?.strip_suffix('"')?.to_owned());
    Ok((Value::Object(done.object), done.reports.into_iter().filter_map(path).collect()))
}

/// An object of this kind in which nothing is set.
pub fn blank(kind: &Kind) -> Value {
    let head = settle::Head { kind: Some(kind.kind().to_owned()), api_version: Some(kind.api_version()) };
    let members = |message: &Message| settle::object(message, head, settle::no_members(message));
    Value::Object(kind.schema().map(members).unwrap_or_default())
}

/// Whether lists and objects are nested deeper than `levels`. Descends no further than that.
///
/// Trees are walked and freed recursively, so a very deep one overflows the stack. Code that builds a tree from input
/// in several steps must check this before each step (`copy` in a JSON patch can double the depth each time).
pub fn is_deeper_than(value: &Value, levels: usize) -> bool {
    match value {
        Value::Array(list) => levels == 0 || list.iter().any(|v| is_deeper_than(v, levels - 1)),
        Value::Object(map) => levels == 0 || map.values().any(|v| is_deeper_than(v, levels - 1)),
        _ => false,
    }
}

/// Parses a JSON or YAML document that has no kind, such as a patch.
///
/// # Errors
/// 400 with the parser's message; 413 if too large.
pub fn parse(encoding: Encoding, body: &[u8]) -> Result<Value, Status> {
    parse_noting(encoding, body).map(|(value, _)| value)
}

/// Like [`parse`], but also returns upstream's messages about duplicate keys.
///
/// # Errors
/// The same as for [`parse`].
pub fn parse_noting(encoding: Encoding, body: &[u8]) -> Result<(Value, Vec<String>), Status> {
    if body.len() > limits::BODY_BYTES_MAX {
        return Err(Status::too_large(limits::BODY_BYTES_MAX));
    }
    let parsed = match encoding {
        Encoding::Yaml => raw::yaml(body),
        Encoding::Json | Encoding::Protobuf => raw::json(body),
    };
    let Raw { value, duplicates } = parsed.map_err(|error| bad_request(error.to_string()))?;
    let notes = match encoding {
        _ if duplicates.is_empty() => Vec::new(),
        Encoding::Yaml => raw::repeated_in_yaml(body),
        Encoding::Json | Encoding::Protobuf => {
            duplicates.iter().map(|path| format!("duplicate field {path:?}")).collect()
        }
    };
    Ok((value, notes))
}

fn from_tree(
    kind: &Kind,
    value: Value,
    duplicates: &[String],
    notes: &[String],
    validation: FieldValidation,
) -> Result<Decoded, Status> {
    let Value::Object(mut map) = value else {
        let what = leaf::json_kind(&value);
        return Err(bad_request(format!(
            "couldn't get version/kind; json parse error: json: cannot unmarshal {what} into Go value of type {}",
            kind.message()
        )));
    };
    check_kind(kind, word(&map, "apiVersion"), word(&map, "kind"))?;
    for (key, value) in [("kind", kind.kind().to_owned()), ("apiVersion", kind.api_version())] {
        if word(&map, key).is_empty() && map.get(key).is_none_or(|v| v.is_null() || v.is_string()) {
            map.insert(key.to_owned(), Value::String(value));
        }
    }
    // An empty `managedFields` clears the managers and an absent one does not, so this empty list must be kept.
    let forgets = map.get("metadata").and_then(|metadata| metadata.get("managedFields")) == Some(&Value::Array(vec![]));
    // The same holds for the claims in a pod's status.
    let clears_claims = kind.is("", "Pod")
        && map.get("status").and_then(|status| status["resourceClaimStatuses"].as_array()).is_some_and(Vec::is_empty);
    let refused = |error: ConformError| cannot_be_handled(kind, kind.version(), kind.kind(), &error.to_string());
    let mut done = match kind.rules() {
        Some(rules) => custom(&**rules, map, duplicates).map_err(refused)?,
        None => conform::conform(schema_of(kind)?, Value::Object(map), duplicates).map_err(refused)?,
    };
    done.reports.splice(0..0, notes.iter().cloned());
    let warnings = match validation {
        FieldValidation::Ignore => Vec::new(),
        FieldValidation::Warn => done.reports,
        FieldValidation::Strict if done.reports.is_empty() => Vec::new(),
        FieldValidation::Strict => {
            let text = format!("strict decoding error: {}", done.reports.join(", "));
            return Err(cannot_be_handled(kind, kind.version(), kind.kind(), &text));
        }
    };
    if let Some(Value::Object(status)) = done.object.get_mut("status").filter(|_| clears_claims) {
        status.insert("resourceClaimStatuses".to_owned(), Value::Array(vec![]));
    }
    if let Some(Value::Object(metadata)) = done.object.get_mut("metadata").filter(|_| forgets) {
        metadata.insert("managedFields".to_owned(), Value::Array(vec![]));
    }
    Ok(Decoded { object: Value::Object(done.object), warnings })
}

/// Checks the metadata of a custom resource like that of any object, and prunes the rest by its CRD's schema.
fn custom(rules: &dyn Rules, mut map: Map<String, Value>, duplicates: &[String]) -> Result<Conformed, ConformError> {
    let metadata = map.shift_remove("metadata").unwrap_or(Value::Null);
    let (own, others): (Vec<_>, Vec<_>) =
        duplicates.iter().map(String::as_str).partition(|path| path.starts_with("metadata."));
    let own: Vec<String> = own.iter().map(|path| path["metadata.".len()..].to_owned()).collect();
    let meta = match (metadata, schema::message("meta.v1.ObjectMeta")) {
        (Value::Null, _) | (_, None) => Conformed::default(),
        (metadata, Some(message)) => conform::conform(message, metadata, &own)?,
    };
    let mut reports: Vec<String> = others.iter().map(|path| format!("duplicate field {path:?}")).collect();
    reports.extend(meta.reports.iter().map(|report| report.replacen('"', "\"metadata.", 1)));
    let mut object = Value::Object(map);
    reports.extend(rules.prune(&mut object).iter().map(|path| format!("unknown field {path:?}")));
    // Kind and version first, as in every stored object.
    let Value::Object(mut rest) = object else { return Ok(Conformed::default()) };
    let mut ordered = Map::with_capacity(rest.len() + 1);
    for key in ["apiVersion", "kind"] {
        ordered.extend(rest.shift_remove(key).map(|value| (key.to_owned(), value)));
    }
    ordered.insert("metadata".to_owned(), Value::Object(meta.object));
    ordered.extend(rest);
    Ok(Conformed { object: ordered, reports })
}

fn word<'a>(map: &'a Map<String, Value>, key: &str) -> &'a str {
    map.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn schema_of(kind: &Kind) -> Result<&'static Message, Status> {
    kind.schema().ok_or_else(|| bad_request(format!("no schema for {kind}")))
}

/// Checks the body's `apiVersion` and `kind` against those of the request path. A missing one is accepted.
fn check_kind(want: &Kind, api_version: &str, kind: &str) -> Result<(), Status> {
    let expected = want.api_version();
    let (got_kind, got_version) = (
        if kind.is_empty() { want.kind() } else { kind },
        if api_version.is_empty() { &expected } else { api_version },
    );
    // Old versions of `kubectl drain` send this version, which has the same fields.
    let is_old_eviction = (got_kind, got_version) == ("Eviction", "policy/v1beta1");
    if got_kind == want.kind() && (got_version == expected || is_old_eviction) {
        return Ok(());
    }
    let found = kinds::split_api_version(got_version)
        .ok_or_else(|| bad_request(format!("unexpected GroupVersion string: {got_version}")))
        .map(|(group, version)| (version, kinds::by_gvk(group, version, got_kind)))?;
    match found {
        (_, Some(found)) if **found == *want => Ok(()),
        (version, None) => Err(cannot_be_handled(
            want,
            version,
            got_kind,
            &format!(
                r#"no kind "{got_kind}" is registered for version "{got_version}" in scheme "pkg/api/legacyscheme/scheme.go:30""#
            ),
        )),
        (_, Some(found)) if found.kind() == want.kind() => Err(bad_request(format!(
            "the API version in the data ({got_version}) does not match the expected API version ({expected})"
        ))),
        (version, Some(found)) => {
            let internal = want.message().split('.').next().unwrap_or_default();
            let text = format!("converting (v1.{}) to ({internal}.{}): unknown conversion", found.kind(), want.kind());
            Err(cannot_be_handled(want, version, got_kind, &text))
        }
    }
}

fn cannot_be_handled(want: &Kind, version: &str, kind: &str, why: &str) -> Status {
    bad_request(format!("{kind} in version {version:?} cannot be handled as a {}: {why}", want.kind()))
}

/// 400 with a text of bounded length.
fn bad_request(mut text: String) -> Status {
    if text.len() > limits::MESSAGE_BYTES_MAX {
        let cut = (0..=limits::MESSAGE_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(cut);
        text.push_str(" ...");
    }
    Status::bad_request(text)
}

/// The start of a body, as text if it looks like JSON and in hex if not.
fn excerpt(body: &[u8]) -> String {
    let head = &body[..body.len().min(limits::EXCERPT_BYTES_MAX)];
    let more = if body.len() > head.len() { " ..." } else { "" };
    match body.first() {
        None => "<empty>".into(),
        Some(b'{') => format!("{}{more}", String::from_utf8_lossy(head)),
        Some(_) => format!("{}{more}", head.iter().map(|b| format!("{b:02x}")).collect::<String>()),
    }
}

fn decode_protobuf(
    kind: &Kind,
    body: &[u8],
    validation: FieldValidation,
    unrecognized: impl Fn(String) -> Status,
) -> Result<Decoded, Status> {
    if !body.starts_with(MAGIC) {
        let why = "provided data does not appear to be a protobuf message, expected prefix 6b387300";
        return Err(unrecognized(why.into()));
    }
    let envelope = envelope::open(body).map_err(|error| unrecognized(error.to_string()))?;
    check_kind(kind, envelope.api_version, envelope.kind)?;
    if !envelope.content_encoding.is_empty() {
        return Err(unrecognized(format!("unsupported content encoding {:?}", envelope.content_encoding)));
    }
    if envelope.content_type == JSON {
        return decode(kind, Some(JSON), envelope.raw, validation);
    }
    let mut head = envelope.head();
    if envelope.kind.is_empty() || envelope.api_version.is_empty() {
        head.kind = Some(kind.kind().to_owned());
        head.api_version = Some(kind.api_version());
    }
    let object = read::message(schema_of(kind)?, envelope.raw, head)
        .map_err(|error| cannot_be_handled(kind, kind.version(), kind.kind(), &error.to_string()))?;
    Ok(Decoded { object: Value::Object(object), warnings: Vec::new() })
}

/// Decodes protobuf of the kind that its envelope names, such as server responses and stored objects.
///
/// # Errors
/// 400 if the kind is unknown or the bytes do not fit it.
pub fn decode_any_protobuf(body: &[u8]) -> Result<Value, Status> {
    if !body.starts_with(MAGIC) {
        return Err(bad_request(
            "provided data does not appear to be a protobuf message, expected prefix 6b387300".to_owned(),
        ));
    }
    let bad = |error: wire::WireError| bad_request(error.to_string());
    let envelope = envelope::open(body).map_err(bad)?;
    let message = message_of(envelope.api_version, envelope.kind).ok_or_else(|| {
        bad_request(format!("no kind {:?} is registered for version {:?}", envelope.kind, envelope.api_version))
    })?;
    read::message(message, envelope.raw, envelope.head()).map(Value::Object).map_err(bad)
}

/// The message of a body, lists included.
fn message_of(api_version: &str, kind: &str) -> Option<&'static Message> {
    let (group, version) = kinds::split_api_version(api_version)?;
    let own = kinds::by_gvk(group, version, kind).and_then(|kind| kind.schema());
    own.or_else(|| kinds::by_gvk(group, version, kind.strip_suffix("List")?)?.list_schema())
}

/// Compact JSON.
pub fn encode_json(value: &Value) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

/// Indented JSON with a line end (`?pretty=true`). It is compact if indentation would multiply its size.
pub fn encode_json_pretty(value: &Value) -> Bytes {
    let text =
        if indentation::is_affordable(value) { serde_json::to_vec_pretty(value) } else { serde_json::to_vec(value) };
    let mut text = text.unwrap_or_default();
    text.push(b'\n');
    text.into()
}

/// YAML with sorted keys, as upstream writes it. If indentation would multiply its size, it is compact JSON, which
/// YAML parsers read too.
pub fn encode_yaml(value: &Value) -> Bytes {
    if !indentation::is_affordable(value) {
        return encode_json(value);
    }
    let mut sorted = value.clone();
    sorted.sort_all_objects();
    serde_saphyr::to_string(&sorted).unwrap_or_default().into_bytes().into()
}

/// Protobuf with envelope of an object of this kind, whose `apiVersion` and `kind` are the kind's own.
pub fn encode_protobuf(kind: &Kind, object: &Value) -> Bytes {
    seal_protobuf(kind, &encode_bare(kind, object))
}

/// Internal. Adds the envelope to a message that [`encode_bare`] wrote.
#[doc(hidden)]
pub fn seal_protobuf(kind: &Kind, message: &[u8]) -> Bytes {
    envelope::seal(&kind.api_version(), kind.kind(), message).into()
}

/// Protobuf without an envelope, as for the items of a list.
pub fn encode_bare(kind: &Kind, object: &Value) -> Vec<u8> {
    kind.schema().map(|message| write::message(message, object)).unwrap_or_default()
}

/// Protobuf of a tree that names its own kind: objects, lists, `Status`, `PartialObjectMetadata`... `None` if the kind
/// has no protobuf form (`Table`, custom resources).
pub fn encode_any_protobuf(value: &Value) -> Option<Bytes> {
    let (api_version, kind) = (value.get("apiVersion")?.as_str()?, value.get("kind")?.as_str()?);
    let message = message_of(api_version, kind)?;
    Some(envelope::seal(api_version, kind, &write::message(message, value)).into())
}

/// A protobuf list from its `metadata` and items that [`encode_bare`] wrote.
pub fn list_protobuf<'a>(kind: &Kind, metadata: &Value, items: impl DoubleEndedIterator<Item = &'a [u8]>) -> Bytes {
    let mut out = wire::Writer::default();
    for item in items.rev() {
        out.bytes_field(2, item);
    }
    let meta = schema::message("meta.v1.ListMeta").map(|m| write::message(m, metadata)).unwrap_or_default();
    out.bytes_field(1, &meta);
    envelope::seal(&kind.api_version(), kind.list_kind(), &out.finish()).into()
}
