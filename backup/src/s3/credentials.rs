//! Access keys, and how they follow a file that is rewritten while pintle runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use pintle_base::error::Chain;
use pintle_base::text;

/// An access key. Never printed.
#[derive(Clone)]
pub struct Credentials {
    /// The last valid ones.
    last: Arc<Mutex<Loaded>>,
    file: Option<PathBuf>,
}

struct Loaded {
    keys: rusty_s3::Credentials,
    /// Why the file could not be used when it was last read.
    problem: Option<String>,
}

impl Credentials {
    /// Takes `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and, if set, `AWS_SESSION_TOKEN` from `variable`.
    pub fn from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        keys_from_variables(variable).map(Self::new)
    }

    /// Reads the same variables from `NAME=value` lines: an environment file, or the default profile of
    /// `~/.aws/credentials`.
    pub fn from_file(text: &str) -> Option<Self> {
        keys_from_file(text).map(Self::new)
    }

    /// Internal. Reads `file` again before each request, so that rotated keys and renewed session tokens take effect.
    #[doc(hidden)]
    pub fn following(self, file: &Path) -> Self {
        // A pipe, as in `<(command)`, can be read only once.
        if !file.is_file() {
            return self;
        }
        Self { file: Some(file.to_owned()), ..self }
    }

    fn new(keys: rusty_s3::Credentials) -> Self {
        Self { last: Arc::new(Mutex::new(Loaded { keys, problem: None })), file: None }
    }

    /// The keys in the file. While that is missing or incomplete, as during a rewrite, the last ones stay in use.
    pub(super) async fn current(&self) -> rusty_s3::Credentials {
        if let Some(file) = self.file.clone()
            && let Ok(read) = tokio::task::spawn_blocking(move || read_keys(&file)).await
        {
            self.last.lock().update(read);
        }
        self.last.lock().keys.clone()
    }

    /// What an operator does about keys that the server refuses.
    pub(super) fn advice(&self) -> String {
        match (&self.file, &self.last.lock().problem) {
            (_, Some(problem)) => format!("the last valid credentials are in use, because {problem}"),
            (Some(file), None) => format!("write valid credentials to {}; no restart is needed", file.display()),
            (None, None) => "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN; a server notices \
                             new ones only in a credentials file"
                .to_owned(),
        }
    }
}

impl Loaded {
    fn update(&mut self, read: Result<rusty_s3::Credentials, String>) {
        match read {
            Ok(keys) => *self = Self { keys, problem: None },
            Err(problem) if self.problem.as_ref() == Some(&problem) => (),
            Err(problem) => {
                tracing::warn!(problem, "the last valid S3 credentials stay in use");
                self.problem = Some(problem);
            }
        }
    }
}

fn read_keys(file: &Path) -> Result<rusty_s3::Credentials, String> {
    let name = file.display();
    let text = text::read(file).map_err(|error| format!("{name} cannot be read: {}", Chain(&error)))?;
    keys_from_file(&text).ok_or_else(|| format!("{name} lacks AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY"))
}

fn keys_from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Option<rusty_s3::Credentials> {
    let get = |name: &str| variable(name).filter(|value| !value.is_empty());
    let key = get("AWS_ACCESS_KEY_ID")?;
    let secret = get("AWS_SECRET_ACCESS_KEY")?;
    Some(match get("AWS_SESSION_TOKEN") {
        Some(token) => rusty_s3::Credentials::new_with_token(key, secret, token),
        None => rusty_s3::Credentials::new(key, secret),
    })
}

fn keys_from_file(text: &str) -> Option<rusty_s3::Credentials> {
    keys_from_variables(&|wanted| {
        let mut is_default = true;
        for line in text.lines().map(str::trim) {
            if line.starts_with('[') {
                is_default = line == "[default]";
            }
            if is_default
                && let Some((name, value)) = line.trim_start_matches("export ").split_once('=')
                && name.trim().eq_ignore_ascii_case(wanted)
            {
                return Some(value.trim().trim_matches(['"', '\'']).to_owned());
            }
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_in_both_usual_forms() {
        for text in [
            "AWS_ACCESS_KEY_ID=id\r\nexport AWS_SECRET_ACCESS_KEY=\"a=b\"\r\n",
            "[other]\naws_access_key_id = no\n[default]\n# aws_access_key_id = no\naws_access_key_id = id\naws_secret_access_key = a=b",
        ] {
            let found = keys_from_file(text).expect(text);
            assert_eq!((found.key(), found.secret()), ("id", "a=b"));
        }
        assert!(Credentials::from_file("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=").is_none());
    }
}
