//! Options of writes (user, dry run, field manager, fencing term) and `DeleteOptions`.

use http::HeaderMap;
use pintle_api::codec::FieldValidation;
use pintle_api::status::{FieldError, Path, Status};
use pintle_api::{tree, validate};
use pintle_base::go_unicode::is_printable;
use serde_json::{Value, json};

use crate::limits;
use crate::protocol::request::Query;
use crate::types::{DeleteOptions, Propagation, UserInfo};

/// Request header that carries the Raft term a leader's write was made in (I9).
pub const FENCE_HEADER: &str = "pintle-fence";

#[derive(Clone, Debug)]
pub struct WriteOptions {
    pub user: UserInfo,
    pub dry_run: bool,
    pub fence: Option<u64>,
    pub field_manager: String,
    /// True if the request behind this write, an eviction or binding, has already passed admission.
    pub admitted: bool,
}

impl WriteOptions {
    /// For this server's own writes.
    pub fn internal() -> Self {
        Self {
            user: UserInfo::internal(),
            dry_run: false,
            fence: None,
            field_manager: "pintle".into(),
            admitted: false,
        }
    }

    /// Options for this server's own writes that must fail once the leadership of `term` has ended.
    pub fn fenced(term: u64) -> Self {
        Self { fence: Some(term), ..Self::internal() }
    }

    /// # Errors
    /// 422 for invalid options, reported as `kind` (such as `CreateOptions`). 400 if the fence is not a number.
    pub fn of_request(user: UserInfo, kind: &str, query: &Query, headers: &HeaderMap) -> Result<Self, Status> {
        let fence = match headers.get(FENCE_HEADER) {
            None => None,
            Some(value) => {
                let term = value.to_str().ok().and_then(|text| text.trim().parse().ok());
                Some(term.ok_or_else(|| Status::bad_request("header Pintle-Fence is not a number"))?)
            }
        };
        let mut field_manager = query.text("fieldManager").to_owned();
        let mut errors = field_manager_errors(&field_manager);
        let dry_run: Vec<&str> = dry_run(query).collect();
        if dry_run.iter().any(|value| *value != "All") {
            errors.push(FieldError::not_supported(&Path::new("dryRun"), dry_run.clone(), &["All"]));
        }
        let validation = query.text("fieldValidation");
        if FieldValidation::parse(validation).is_none() {
            let known = ["", "Ignore", "Strict", "Warn"];
            errors.push(FieldError::not_supported(&Path::new("fieldValidation"), validation, &known));
        }
        if !errors.is_empty() {
            return Err(Status::invalid(META, kind, "", &errors));
        }
        if field_manager.is_empty() {
            field_manager = default_manager(&user, headers);
        }
        Ok(Self { user, dry_run: !dry_run.is_empty(), fence, field_manager, admitted: false })
    }
}

const META: &str = "meta.k8s.io";

fn dry_run(query: &Query) -> impl Iterator<Item = &str> {
    query.all("dryRun").filter(|value| !value.is_empty())
}

/// Validates a field manager. It appears in `managedFields` and in responses, so it must be short and printable.
fn field_manager_errors(name: &str) -> Vec<FieldError> {
    let path = Path::new("fieldManager");
    let mut errors = Vec::new();
    if name.len() > limits::FIELD_MANAGER_BYTES {
        errors.push(FieldError::too_long(&path, limits::FIELD_MANAGER_BYTES));
    }
    // Report only the first bad character: the name can be as long as the request.
    if let Some((at, bad)) = name.char_indices().find(|(_, character)| !is_printable(*character)) {
        let text = format!("invalid character U+{:04X} (at position {at})", u32::from(bad));
        errors.push(FieldError::invalid(&path, name, text));
    }
    errors
}

/// Returns the default field manager: the product in `User-Agent`, or else the name of the cluster component.
fn default_manager(user: &UserInfo, headers: &HeaderMap) -> String {
    let agent = headers.get(http::header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    let program = agent.split('/').next().unwrap_or_default();
    let mut program: String = program.chars().filter(|character| is_printable(*character)).collect();
    program.truncate(limits::FIELD_MANAGER_BYTES); // ASCII, as headers are
    match user.name.strip_prefix("system:") {
        _ if !program.is_empty() => program,
        Some(node) if node.starts_with("node:") => "kubelet".to_owned(),
        Some(component) if component.starts_with("kube-") => component.to_owned(),
        _ => "unknown".to_owned(),
    }
}

impl DeleteOptions {
    /// Parses `DeleteOptions` from the body, if any, and fills the gaps from the query.
    ///
    /// # Errors
    /// 422 for unsupported values, 400 if the grace period is not a number.
    pub fn parse(query: &Query, body: Option<&Value>) -> Result<Self, Status> {
        let mut options = body.cloned().unwrap_or_else(|| json!({}));
        if let Some(grace) = query.number("gracePeriodSeconds")? {
            tree::set_default(&mut options, "gracePeriodSeconds", grace);
        }
        let policy =
            |options: &Value| ["/propagationPolicy", "/orphanDependents"].map(|at| tree::at(options, at).is_some());
        if policy(&options) == [false, false] {
            if let Some(policy) = query.get("propagationPolicy").filter(|policy| !policy.is_empty()) {
                tree::set(&mut options, "propagationPolicy", policy);
            }
            if query.get("orphanDependents").is_some() {
                tree::set(&mut options, "orphanDependents", query.flag("orphanDependents"));
            }
        }
        if tree::list(&options, "/dryRun").is_empty() {
            tree::set(&mut options, "dryRun", dry_run(query).collect::<Vec<_>>());
        }
        let errors = validate::delete_options(&options);
        if !errors.is_empty() {
            return Err(Status::invalid(META, "DeleteOptions", "", &errors));
        }
        let owned = |pointer: &str| options.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
        Ok(Self {
            grace: tree::int(&options, "/gracePeriodSeconds"),
            uid: owned("/preconditions/uid"),
            resource_version: owned("/preconditions/resourceVersion"),
            propagation: propagation(&options),
            dry_run: !tree::list(&options, "/dryRun").is_empty(),
        })
    }
}

/// Returns the propagation policy of validated options.
fn propagation(options: &Value) -> Option<Propagation> {
    match (tree::text(options, "/propagationPolicy"), tree::at(options, "/orphanDependents")) {
        ("Orphan", _) | (_, Some(Value::Bool(true))) => Some(Propagation::Orphan),
        ("Foreground", _) => Some(Propagation::Foreground),
        ("Background", _) | (_, Some(_)) => Some(Propagation::Background),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn written(query: &str, want: Result<bool, &str>) {
        let query = Query::parse(Some(query));
        let got = WriteOptions::of_request(UserInfo::internal(), "CreateOptions", &query, &HeaderMap::new());
        match (got, want) {
            (Ok(options), Ok(dry_run)) => assert_eq!(options.dry_run, dry_run),
            (Err(status), Err(text)) => {
                assert_eq!(status.http_code(), 422);
                assert_eq!(status.message, format!("CreateOptions.meta.k8s.io \"\" is invalid: {text}"));
            }
            (got, want) => panic!("{got:?}, wanted {want:?}"),
        }
    }

    #[test]
    fn write_options_are_validated() {
        written("", Ok(false));
        written("dryRun=All&fieldManager=kubectl-client-side-apply&fieldValidation=Strict", Ok(true));
        written("fieldManager=caf%C3%A9+%22e%CC%81%22", Ok(false));
        written("dryRun=Some", Err(r#"dryRun: Unsupported value: ["Some"]: supported values: "All""#));
        written(
            "fieldManager=a%07",
            Err(r#"fieldManager: Invalid value: "a\x07": invalid character U+0007 (at position 1)"#),
        );
        let long = format!("fieldManager={}", "m".repeat(129));
        written(&long, Err("fieldManager: Too long: may not be more than 128 bytes"));
        written(&long[..long.len() - 1], Ok(false));
        let known = r#"fieldValidation: Unsupported value: "Loud": supported values: "", "Ignore", "Strict", "Warn""#;
        written("fieldValidation=Loud", Err(known));
    }

    #[track_caller]
    fn deleted(query: &str, body: Option<Value>, want: Result<DeleteOptions, &str>) {
        let got = DeleteOptions::parse(&Query::parse(Some(query)), body.as_ref());
        let got = got.map_err(|status| format!("{} {}", status.http_code(), status.message));
        assert_eq!(got, want.map_err(|text| format!("422 DeleteOptions.meta.k8s.io \"\" is invalid: {text}")));
    }

    #[test]
    fn delete_options_come_from_body_and_query() {
        let none = DeleteOptions::default;
        deleted("", None, Ok(none()));
        deleted("", Some(json!({"ignoreStoreReadErrorWithClusterBreakingPotential": true})), Ok(none()));
        deleted("gracePeriodSeconds=-7", None, Ok(DeleteOptions { grace: Some(-7), ..none() }));
        let orphan = || DeleteOptions { propagation: Some(Propagation::Orphan), ..none() };
        deleted("orphanDependents=true", None, Ok(orphan()));
        deleted("propagationPolicy=Foreground", Some(json!({"propagationPolicy": "Orphan"})), Ok(orphan()));
        let background = DeleteOptions { propagation: Some(Propagation::Background), dry_run: true, ..none() };
        deleted("dryRun=All", Some(json!({"orphanDependents": false})), Ok(background));
        let both =
            "propagationPolicy: Invalid value: \"Orphan\": orphanDependents and deletionPropagation cannot be both set";
        deleted("orphanDependents=true&propagationPolicy=Orphan", None, Err(both));
        let unknown = r#"propagationPolicy: Unsupported value: "Up": supported values: "Foreground", "Background", "Orphan", "nil""#;
        deleted("propagationPolicy=Up", None, Err(unknown));
    }
}
