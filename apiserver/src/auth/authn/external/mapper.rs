//! Maps the JWT claims of a verified token to a user, by claim name or by CEL expression.

use std::collections::{BTreeMap, HashSet};
use std::sync::LazyLock;

use pintle_api::status::{FieldError, Path};
use pintle_cel::limits::OBJECT_COST_MAX;
use pintle_cel::{Budget, Environment, List, Program, Schema, Type, Value as CelValue, Variables};
use serde_json::{Value, json};

use super::config::{self, Authenticator};
use crate::auth::authn::x509::CREDENTIAL_ID;
use crate::types::UserInfo;

static CLAIMS: LazyLock<Environment> =
    LazyLock::new(|| Environment::new().variable("claims", Schema::map(Schema::string(0), Schema::any(), -1)));
static USER: LazyLock<Environment> = LazyLock::new(|| {
    let texts = || Schema::list(Schema::string(0), -1);
    let fields = [
        ("username", Schema::string(0)),
        ("uid", Schema::string(0)),
        ("groups", texts()),
        ("extra", Schema::map(Schema::string(0), texts(), -1)),
    ];
    let fields = fields.map(|(name, schema)| (name.to_owned(), schema));
    Environment::new().variable("user", Schema::object("kubernetes.UserInfo", fields))
});

/// Where one part of a user comes from.
#[derive(Default)]
enum Source {
    #[default]
    Nowhere,
    Claim {
        name: String,
        prefix: String,
    },
    Expression(Program),
}

/// A validation rule with its failure message.
struct Rule {
    program: Program,
    expression: String,
    message: String,
}

#[derive(Default)]
pub(super) struct Mapper {
    username: Source,
    groups: Source,
    uid: Source,
    extra: Vec<(String, Program)>,
    required: BTreeMap<String, String>,
    claim_rules: Vec<Rule>,
    user_rules: Vec<Rule>,
}

/// Compiles an authenticator's mappings and rules, and adds their validation errors to `errors`.
pub(super) fn compile(one: &Authenticator, path: &Path, errors: &mut Vec<FieldError>) -> Mapper {
    let mut mapper = Mapper { required: config::required(one), ..Mapper::default() };
    let rules = path.child("claimValidationRules");
    let (mut claims, mut expressions) = (HashSet::new(), HashSet::new());
    for (index, rule) in one.claim_validation_rules.iter().enumerate() {
        let at = rules.index(index);
        match (rule.claim.as_str(), rule.expression.as_str()) {
            ("", "") => errors.push(FieldError::required(&at, "claim or expression is required")),
            ("", text) => {
                if !rule.required_value.is_empty() {
                    let why = "may not be specified when expression is set";
                    errors.push(FieldError::invalid(&at.child("requiredValue"), rule.required_value.as_str(), why));
                }
                let at = at.child("expression");
                mapper.claim_rules.extend(condition(&CLAIMS, text, &rule.message, &at, &mut expressions, errors));
            }
            (claim, "") => {
                if !rule.message.is_empty() {
                    let why = "may not be specified when claim is set";
                    errors.push(FieldError::invalid(&at.child("message"), rule.message.as_str(), why));
                }
                if !claims.insert(claim) {
                    errors.push(FieldError::duplicate(&at.child("claim"), claim));
                }
            }
            (claim, _) => errors.push(FieldError::invalid(&at, claim, "claim and expression can't both be set")),
        }
    }
    let mappings = path.child("claimMappings");
    mapper.username = source(&one.claim_mappings.username, &mappings.child("username"), true, errors);
    if matches!(mapper.username, Source::Nowhere) && one.claim_mappings.username.expression.is_empty() {
        errors.push(FieldError::required(&mappings.child("username"), "claim or expression is required"));
    }
    mapper.groups = source(&one.claim_mappings.groups, &mappings.child("groups"), true, errors);
    mapper.uid = source(&one.claim_mappings.uid, &mappings.child("uid"), false, errors);
    let mut keys = HashSet::new();
    for (index, extra) in one.claim_mappings.extra.iter().enumerate() {
        let at = mappings.child("extra").index(index);
        config::check_extra_key(&extra.key, &at.child("key"), errors);
        if !keys.insert(extra.key.as_str()) {
            errors.push(FieldError::duplicate(&at.child("key"), extra.key.as_str()));
            continue;
        }
        let program = program(&CLAIMS, &extra.value_expression, &at.child("valueExpression"), errors);
        mapper.extra.extend(program.map(|program| (extra.key.clone(), program)));
    }
    if config::uses_email_unproven(one) {
        let why = "claims.email_verified must be used in claimMappings.username.expression or claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression";
        let at = mappings.child("username").child("expression");
        errors.push(FieldError::invalid(&at, one.claim_mappings.username.expression.as_str(), why));
    }
    let mut expressions = HashSet::new();
    for (index, rule) in one.user_validation_rules.iter().enumerate() {
        let at = path.child("userValidationRules").index(index).child("expression");
        let text = rule.expression.as_str();
        mapper.user_rules.extend(condition(&USER, text, &rule.message, &at, &mut expressions, errors));
    }
    mapper
}

fn program(environment: &Environment, text: &str, path: &Path, errors: &mut Vec<FieldError>) -> Option<Program> {
    if text.is_empty() {
        errors.push(FieldError::required(path, ""));
        return None;
    }
    match environment.compile(text) {
        Ok(program) => Some(program),
        Err(error) => {
            errors.push(FieldError::invalid(path, text, error.to_string()));
            None
        }
    }
}

fn condition<'a>(
    environment: &Environment,
    text: &'a str,
    message: &str,
    path: &Path,
    seen: &mut HashSet<&'a str>,
    errors: &mut Vec<FieldError>,
) -> Option<Rule> {
    if !text.is_empty() && !seen.insert(text) {
        errors.push(FieldError::duplicate(path, text));
        return None;
    }
    let program = program(environment, text, path, errors)?;
    if *program.result_type() != Type::Bool {
        errors.push(FieldError::invalid(path, text, "must evaluate to bool"));
        return None;
    }
    Some(Rule { program, expression: text.to_owned(), message: message.to_owned() })
}

fn source(source: &config::Source, path: &Path, prefixed: bool, errors: &mut Vec<FieldError>) -> Source {
    match (source.claim.as_str(), source.expression.as_str()) {
        ("", "") => Source::Nowhere,
        ("", text) => {
            if let Some(prefix) = &source.prefix {
                let why = "may not be specified when expression is set";
                errors.push(FieldError::invalid(&path.child("prefix"), prefix.as_str(), why));
            }
            program(&CLAIMS, text, &path.child("expression"), errors).map_or(Source::Nowhere, Source::Expression)
        }
        (name, "") => {
            if prefixed && source.prefix.is_none() {
                let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                errors.push(FieldError::required(&path.child("prefix"), why));
            }
            if let Some(prefix) = source.prefix.as_deref().filter(|_| !prefixed) {
                errors.push(FieldError::invalid(
                    &path.child("prefix"),
                    prefix,
                    "only username and groups have a prefix",
                ));
            }
            Source::Claim { name: name.to_owned(), prefix: source.prefix.clone().unwrap_or_default() }
        }
        _ => {
            errors.push(FieldError::invalid(path, "", "claim and expression can't both be set"));
            Source::Nowhere
        }
    }
}

impl Mapper {
    /// Maps `claims` to a user.
    ///
    /// # Errors
    /// Names the claim or rule that failed, without its value.
    pub fn user(&self, claims: &Value) -> Result<UserInfo, String> {
        let mut budget = Budget::new(OBJECT_COST_MAX);
        let user = UserInfo {
            name: self.name(claims, &mut budget)?,
            uid: self.uid(claims, &mut budget)?,
            groups: self.groups(claims, &mut budget)?,
            extra: self.extra(claims, &mut budget)?,
        };
        for (claim, value) in &self.required {
            match claims.get(claim) {
                None => return Err(format!("required claim {claim} not present in ID token")),
                Some(found) if found != value.as_str() => {
                    return Err(format!("required claim {claim} value does not match"));
                }
                Some(_) => (),
            }
        }
        hold(&self.claim_rules, "claims", claims, &mut budget)?;
        if !self.user_rules.is_empty() {
            let shown = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
            hold(&self.user_rules, "user", &shown, &mut budget)?;
        }
        Ok(user)
    }

    fn name(&self, claims: &Value, budget: &mut Budget) -> Result<String, String> {
        match &self.username {
            Source::Nowhere => Err("no claim is mapped to a username".into()),
            Source::Expression(program) => match evaluate(program, "claims", claims, budget)? {
                CelValue::String(name) if name.is_empty() => {
                    Err("empty username via CEL expression is not allowed".into())
                }
                CelValue::String(name) => Ok(name.to_string()),
                _ => Err("username claim expression must return a string".into()),
            },
            Source::Claim { name, prefix } => {
                let text = claims.get(name).and_then(Value::as_str);
                let text =
                    text.ok_or_else(|| format!("parse username claims {name:?}: it is absent or not a string"))?;
                let verified = claims.get("email_verified").filter(|_| name == "email");
                if verified.is_some_and(|verified| *verified != true) {
                    return Err("email not verified".into());
                }
                Ok(format!("{prefix}{text}"))
            }
        }
    }

    fn uid(&self, claims: &Value, budget: &mut Budget) -> Result<String, String> {
        match &self.uid {
            Source::Nowhere => Ok(String::new()),
            Source::Claim { name, .. } => {
                let text = claims.get(name).and_then(Value::as_str);
                text.map(str::to_owned).ok_or_else(|| format!("parse uid claim {name:?}: it is absent or not a string"))
            }
            Source::Expression(program) => match evaluate(program, "claims", claims, budget)? {
                CelValue::String(uid) => Ok(uid.to_string()),
                _ => Err("uid claim expression must return a string".into()),
            },
        }
    }

    fn groups(&self, claims: &Value, budget: &mut Budget) -> Result<Vec<String>, String> {
        match &self.groups {
            Source::Nowhere => Ok(Vec::new()),
            Source::Expression(program) => texts(&evaluate(program, "claims", claims, budget)?),
            Source::Claim { name, prefix } => {
                let wrong = || format!("parse groups claim {name:?}: it is neither a string nor a list of them");
                let prefixed = |value: &Value| value.as_str().map(|text| format!("{prefix}{text}")).ok_or_else(wrong);
                match claims.get(name) {
                    None if claims.pointer("/_claim_names").is_some_and(|names| names.get(name).is_some()) => {
                        Err(format!("claim {name:?} is kept elsewhere, which is not supported"))
                    }
                    None => Ok(Vec::new()),
                    Some(Value::Array(list)) => list.iter().map(prefixed).collect(),
                    Some(one) => Ok(vec![prefixed(one)?]),
                }
            }
        }
    }

    fn extra(&self, claims: &Value, budget: &mut Budget) -> Result<BTreeMap<String, Vec<String>>, String> {
        let mut extra = BTreeMap::new();
        if let Some(id) = claims.get("jti").and_then(Value::as_str).filter(|id| !id.is_empty()) {
            extra.insert(CREDENTIAL_ID.to_owned(), vec![format!("JTI={id}")]);
        }
        for (key, program) in &self.extra {
            let values = texts(&evaluate(program, "claims", claims, budget)?)?;
            if !values.is_empty() {
                extra.insert(key.clone(), values);
            }
        }
        Ok(extra)
    }
}

fn evaluate<'a>(
    program: &'a Program,
    name: &'static str,
    value: &'a Value,
    budget: &mut Budget,
) -> Result<CelValue<'a>, String> {
    program.evaluate(&Variables::new().json(name, value), budget).map_err(|error| error.to_string())
}

fn hold(rules: &[Rule], name: &'static str, value: &Value, budget: &mut Budget) -> Result<(), String> {
    for rule in rules {
        if evaluate(&rule.program, name, value, budget)?.as_bool() != Some(true) {
            let message = match rule.message.as_str() {
                "" => format!("expression '{}' resulted in false", rule.expression),
                message => message.to_owned(),
            };
            return Err(format!("validation expression failed: {message}"));
        }
    }
    Ok(())
}

/// A text or a list of them; empty ones are left out.
fn texts(value: &CelValue<'_>) -> Result<Vec<String>, String> {
    let wrong = || "the expression must return a string or a list of strings".to_owned();
    let all: Option<Vec<String>> = match value {
        CelValue::Null => Some(Vec::new()),
        CelValue::String(text) => Some(vec![text.to_string()]),
        CelValue::List(List::Json(items, _)) => items.iter().map(|one| one.as_str().map(str::to_owned)).collect(),
        CelValue::List(List::Values(items) | List::Declared(items, _)) => {
            items.iter().map(|one| one.as_str().map(str::to_owned)).collect()
        }
        _ => None,
    };
    Ok(all.ok_or_else(wrong)?.into_iter().filter(|text| !text.is_empty()).collect())
}
