//! Admission of CONNECT requests (exec, attach, port-forward, proxy). The admitted object holds the options from the
//! query.

use std::sync::Arc;

use percent_encoding::percent_decode_str;
use pintle_api::kinds::{Kind, Subresource};
use pintle_api::status::Status;
use serde_json::{Map, Value};

use super::Handler;
use crate::auth::authn::x509;
use crate::endpoints::call::Call;
use crate::protocol::request::{self, Query};
use crate::registry::WriteOptions;
use crate::types::Operation;

/// How a query parameter becomes a field of the options.
#[derive(Clone, Copy)]
enum Field {
    Flag(&'static str),
    Text(&'static str),
    Texts(&'static str),
    Numbers(&'static str),
}

use Field::{Flag, Numbers, Text, Texts};

/// The CONNECT subresources with the fields of their options. `log` is a read, not a CONNECT.
const CONNECTIONS: &[(&str, &[Field])] = &[
    ("attach", &[Flag("stdin"), Flag("stdout"), Flag("stderr"), Flag("tty"), Text("container")]),
    ("exec", &[Flag("stdin"), Flag("stdout"), Flag("stderr"), Flag("tty"), Text("container"), Texts("command")]),
    ("portforward", &[Numbers("ports")]),
    ("proxy", &[]),
];

/// Runs admission for a connection. A request from another server has already been admitted there.
pub(super) async fn admit(
    handler: &Handler,
    call: &Call,
    kind: &Arc<Kind>,
    sub: &'static Subresource,
) -> Result<(), Status> {
    let Some((_, fields)) = CONNECTIONS.iter().find(|(name, _)| *name == sub.name) else { return Ok(()) };
    if x509::is_of_server(&call.parts.extensions) {
        return Ok(());
    }
    let mut options = options(fields, &call.query);
    if sub.name == "proxy" {
        // What the backend receives, decoded. It does not depend on a query parameter `path`.
        let path = percent_decode_str(request::escaped_path(&call.info).1).decode_utf8_lossy();
        if !path.is_empty() {
            options.insert("path".into(), Value::String(path.into_owned()));
        }
    }
    if let Some(body) = kind.body_of(sub) {
        options.insert("kind".into(), body.kind().into());
        options.insert("apiVersion".into(), body.api_version().into());
    }
    let of_call = WriteOptions { user: call.user.clone(), ..WriteOptions::internal() };
    let registry = &handler.ctx.registry;
    registry.admit_call(Operation::Connect, kind, &call.info, &of_call, Value::Object(options)).await.map(drop)
}

fn options(fields: &[Field], query: &Query) -> Map<String, Value> {
    let mut options = Map::new();
    for field in fields {
        let (name, value) = match *field {
            Flag(name) => (name, query.flag(name).then_some(Value::Bool(true))),
            Text(name) => (name, Some(query.text(name)).filter(|text| !text.is_empty()).map(Value::from)),
            Texts(name) => (name, some_list(query.all(name).map(Value::from))),
            Numbers(name) => {
                let numbers = query.all(name).flat_map(|text| text.split(','));
                (name, some_list(numbers.filter_map(|text| text.parse::<i64>().ok()).map(Value::from)))
            }
        };
        options.extend(value.map(|value| (name.to_owned(), value)));
    }
    options
}

fn some_list(values: impl Iterator<Item = Value>) -> Option<Value> {
    Some(values.collect::<Vec<_>>()).filter(|values| !values.is_empty()).map(Value::Array)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn query_converts_to_connect_options() {
        let read = |name: &str, query: &str| {
            let (_, fields) = CONNECTIONS.iter().find(|(found, _)| *found == name).expect("connects");
            Value::Object(options(fields, &Query::parse(Some(query))))
        };
        assert_eq!(
            read("exec", "command=ls&command=-l&stdin=false&stdout=true&container=c"),
            json!({"stdout": true, "container": "c", "command": ["ls", "-l"]})
        );
        assert_eq!(read("portforward", "ports=80,443&ports=x"), json!({"ports": [80, 443]}));
        assert_eq!(read("proxy", "path=/a&stdin=true"), json!({}));
    }
}
