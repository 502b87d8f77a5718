//! External authentication: OIDC issuers, the token webhook, and the rules for anonymous requests.
//!
//! The flags are kube-apiserver's: `--authentication-config`, which is reloaded at runtime, or the older `--oidc-*`,
//! and `--authentication-token-webhook-*`. The cluster's own tokens are checked first, so they never leave this server.

mod config;
mod jws;
mod keys;
mod mapper;
#[cfg(test)]
mod tests;
mod webhook;

use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use pintle_api::codec::parse_duration;
use pintle_api::status::aggregate;
use pintle_base::clock;
use pintle_base::task::Group;
use serde::Deserialize;
use serde_json::Value;

use super::{RefusedToken, TokenUser, authenticated};
use crate::config_file::{FileError, Reloader, Text};
use crate::webhook::{Client, Target};
use config::{Anonymous, Configuration, Flags};
use jws::Token;
use keys::Keys;
use mapper::Mapper;
use webhook::Webhook;

/// How far an issuer's clock may be ahead. Upstream's value.
const SKEW_SECONDS: i64 = 300;

/// The authentication flags.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Options {
    authentication_config: Option<PathBuf>,
    anonymous_auth: Option<bool>,
    authentication_token_webhook_config_file: Option<PathBuf>,
    authentication_token_webhook_version: Option<String>,
    authentication_token_webhook_cache_ttl: Option<String>,
    #[serde(flatten)]
    oidc: Flags,
}

/// The external authenticators. Cheap to clone. The default has none, and allows anonymous requests.
#[derive(Clone, Default)]
pub struct ExternalAuthenticator {
    in_force: Arc<ArcSwap<InForce>>,
    webhook: Option<Arc<Webhook>>,
}

#[derive(Default)]
struct InForce {
    issuers: Vec<Arc<Issuer>>,
    /// `None` allows anonymous requests everywhere.
    anonymous: Option<Anonymous>,
}

struct Issuer {
    config: config::Issuer,
    /// The accepted signing algorithms.
    algorithms: Vec<String>,
    mapper: Mapper,
    keys: Arc<Keys>,
}

/// An error in the authentication options.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{0}")]
    Flag(String),
}

impl ExternalAuthenticator {
    /// Applies `options`. `own` is the issuer of the cluster's own tokens.
    ///
    /// # Errors
    /// [`StartError`]. An issuer that is not reachable yet is not an error.
    pub fn start(options: &Options, own: &str, group: &Group) -> Result<Self, StartError> {
        let external = Self { webhook: webhook_of(options)?.map(Arc::new), ..Self::default() };
        let flag = options.anonymous_auth.map(|enabled| Anonymous { enabled, conditions: Vec::new() });
        let Some(path) = &options.authentication_config else {
            let mut config = Configuration { anonymous: flag, ..Configuration::default() };
            if options.oidc.are_set() {
                let bundle = options.oidc.oidc_ca_file.as_deref().map(Text::read).transpose()?;
                let bundle = bundle.map(Text::into_string).unwrap_or_default();
                config.jwt.push(options.oidc.authenticator(bundle).map_err(StartError::Flag)?);
            }
            let algorithms = options.oidc.oidc_signing_algs.clone().unwrap_or_else(|| vec!["RS256".into()]);
            if let Some(unknown) = algorithms.iter().find(|name| !jws::algorithms().contains(name)) {
                return Err(StartError::Flag(format!("oidc: unsupported signing alg: {unknown:?}")));
            }
            external.adopt(config, algorithms, own, group).map_err(StartError::Flag)?;
            return Ok(external);
        };
        if options.oidc.are_set() {
            let why = "authentication-config file and oidc-* flags are mutually exclusive";
            return Err(StartError::Flag(why.into()));
        }
        let text = Text::read(path)?;
        external.replace(&text, flag.as_ref(), own, group)?;
        let (following, own, tasks) = (external.clone(), own.to_owned(), group.clone());
        group.spawn_until_stopped("authentication-config", async move {
            let mut file = Reloader::new(&text, "authentication configuration");
            loop {
                let text = file.changed().await;
                let taken = following.replace(&text, flag.as_ref(), &own, &tasks);
                file.taken(&text, taken);
            }
        });
        Ok(external)
    }

    fn replace(&self, text: &Text, flag: Option<&Anonymous>, own: &str, group: &Group) -> Result<(), FileError> {
        let mut config: Configuration = text.document(config::KIND, &config::VERSIONS)?;
        match (&config.anonymous, flag) {
            (Some(_), Some(_)) => {
                return Err(text.refuse(
                    "anonymous: Forbidden: --anonymous-auth flag cannot be set when anonymous field is configured in authentication configuration file",
                ));
            }
            (None, flag) => config.anonymous = flag.cloned(),
            _ => (),
        }
        self.adopt(config, jws::algorithms(), own, group).map_err(|why| text.refuse(why))
    }

    fn adopt(&self, config: Configuration, algorithms: Vec<String>, own: &str, group: &Group) -> Result<(), String> {
        let (mappers, errors) = config::check(&config, own);
        if !errors.is_empty() {
            return Err(format!("invalid authentication configuration: {}", aggregate(&errors)));
        }
        let (mut issuers, previous) = (Vec::new(), self.in_force.load_full());
        for (one, mapper) in config.jwt.into_iter().zip(mappers) {
            // The issuer may be down at this moment, and its users must not be locked out by an unrelated change.
            let known = previous.issuers.iter().map(|issuer| &issuer.keys).find(|keys| keys.are_of(&one.issuer));
            let keys = known.cloned().unwrap_or_else(|| {
                let keys = Arc::new(Keys::new(&one.issuer, Client::external()));
                group.spawn_until_stopped("issuer-keys", Keys::run(Arc::downgrade(&keys)));
                keys
            });
            issuers.push(Arc::new(Issuer { config: one.issuer, algorithms: algorithms.clone(), mapper, keys }));
        }
        self.in_force.store(Arc::new(InForce { issuers, anonymous: config.anonymous }));
        Ok(())
    }

    /// True if a request for `path` may come without credentials.
    pub(crate) fn allows_anonymous(&self, path: &str) -> bool {
        match &self.in_force.load().anonymous {
            None => true,
            Some(Anonymous { enabled, conditions }) => {
                // A resolved path has no trailing slash.
                let matches = |listed: &str| listed == path || listed.strip_suffix('/') == Some(path);
                *enabled && (conditions.is_empty() || conditions.iter().any(|condition| matches(&condition.path)))
            }
        }
    }

    /// Authenticates a token with the OIDC issuers, then with the webhook. `own` are this API server's audiences.
    pub(crate) async fn identify(
        &self,
        token: &str,
        audiences: &[String],
        own: &[String],
    ) -> Result<TokenUser, RefusedToken> {
        let mut refused = RefusedToken::Unknown;
        let in_force = self.in_force.load_full();
        if let Some(read) = Token::read(token).filter(|_| !in_force.issuers.is_empty())
            && let Some(issuer) = in_force.issuers.iter().find(|issuer| issuer.config.url == read.issuer())
        {
            match issuer.user(&read, audiences, own).await {
                Ok(user) => return Ok(user),
                Err(why) => refused = RefusedToken::External { who: issuer.config.url.clone(), why },
            }
        }
        match &self.webhook {
            Some(webhook) => webhook.identify(token, audiences, own).await,
            None => Err(refused),
        }
    }
}

fn webhook_of(options: &Options) -> Result<Option<Webhook>, StartError> {
    let Some(path) = &options.authentication_token_webhook_config_file else { return Ok(None) };
    let version = options.authentication_token_webhook_version.as_deref().unwrap_or("v1beta1");
    if !matches!(version, "v1" | "v1beta1") {
        return Err(StartError::Flag(format!(
            "unsupported authentication webhook version {version:?}, supported versions are \"v1\", \"v1beta1\""
        )));
    }
    let ttl = options.authentication_token_webhook_cache_ttl.as_deref().unwrap_or("2m");
    let ttl = parse_duration(ttl).map_err(StartError::Flag)?;
    Ok(Some(Webhook {
        client: Client::external(),
        target: Target::of_kubeconfig(path)?,
        version: version.to_owned(),
        ttl: std::time::Duration::from_nanos(u64::try_from(ttl).unwrap_or(0)),
        cache: Default::default(),
    }))
}

impl Issuer {
    async fn user(&self, token: &Token<'_>, requested: &[String], own: &[String]) -> Result<TokenUser, String> {
        if !self.algorithms.iter().any(|name| name == token.algorithm()) {
            return Err(format!("id token signed with unsupported algorithm {:?}", token.algorithm()));
        }
        self.keys.check(token).await?;
        let claims = &token.claims;
        let now = clock::unix_seconds();
        let time = |name: &str| claims.get(name).and_then(Value::as_f64);
        if time("exp").is_none_or(|end| end <= now as f64) {
            return Err("token is expired".into());
        }
        if time("nbf").is_some_and(|start| start > (now + SKEW_SECONDS) as f64) {
            return Err("token is not valid yet".into());
        }
        let meant =
            |audience: &Value| audience.as_str().is_some_and(|one| self.config.audiences.iter().any(|own| own == one));
        let audience = &claims["aud"];
        if !meant(audience) && !audience.as_array().is_some_and(|all| all.iter().any(meant)) {
            return Err(format!("expected audience in {:?}", self.config.audiences));
        }
        let user = authenticated(self.mapper.user(claims)?);
        // The token's `aud` names the OIDC client. Within the cluster, it is valid for this API server's audiences.
        let audiences: Vec<String> = requested.iter().filter(|audience| own.contains(audience)).cloned().collect();
        match audiences.is_empty() {
            true => Err("the token is meant for this API only".into()),
            false => Ok(TokenUser { user, audiences }),
        }
    }
}
