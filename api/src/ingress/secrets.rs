//! Internal. The Secrets that an Ingress or a Gateway may hand to nodes. Its author need not be allowed to read Secrets,
//! so naming one is not enough (ADR 81).

/// The starts of password hashes, also of those that the proxy does not support.
const HASH_PREFIXES: [&str; 8] = ["$apr1$", "$1$", "$2", "$5$", "$6$", "{SHA}", "{SSHA}", "{PLAIN}"];
/// The length of a DES hash, which has no prefix.
const DES_LENGTH: usize = 13;

/// What an Ingress or a Gateway names a Secret for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Certificate,
    Users,
}

impl Purpose {
    /// Checks a Secret's type and its decoded data.
    ///
    /// # Errors
    /// The text completes "Secret NAME … ", and quotes nothing of it.
    pub fn check<'a>(
        self,
        type_: &str,
        data: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<(), &'static str> {
        let data: Vec<_> = data.into_iter().collect();
        let has = |name: &str| data.iter().any(|(key, _)| *key == name);
        let is_usual_type = matches!(type_, "" | "Opaque" | "kubernetes.io/tls");
        match self {
            Self::Certificate if !is_usual_type => Err("must have the type kubernetes.io/tls or Opaque"),
            Self::Certificate if !has("tls.crt") || !has("tls.key") => Err("must have the keys tls.crt and tls.key"),
            Self::Users if !is_usual_type && type_ != "kubernetes.io/basic-auth" => Err("must have the type Opaque"),
            Self::Users if !is_user_list(&data) => {
                Err("must have an htpasswd file in the key auth, or only password hashes")
            }
            Self::Certificate | Self::Users => Ok(()),
        }
    }
}

fn is_user_list(data: &[(&str, &[u8])]) -> bool {
    let values = || data.iter().map(|(_, value)| value.trim_ascii());
    // Nodes must learn that the last user was removed.
    if values().all(<[u8]>::is_empty) {
        return true;
    }

    let has_file = data.iter().any(|(key, value)| *key == "auth" && is_htpasswd(value));
    let is_map =
        values().any(is_hash) && values().all(|value| value.is_empty() || is_hash(value) || is_des_hash(value));
    has_file || is_map
}

fn is_htpasswd(file: &[u8]) -> bool {
    let mut hashes = file.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b':').nth(1));
    hashes.any(|hash| is_hash(hash.trim_ascii()))
}

fn is_hash(value: &[u8]) -> bool {
    HASH_PREFIXES.iter().any(|prefix| value.starts_with(prefix.as_bytes()))
}

fn is_des_hash(value: &[u8]) -> bool {
    value.len() == DES_LENGTH && value.iter().all(|byte| byte.is_ascii_alphanumeric() || b"./".contains(byte))
}
