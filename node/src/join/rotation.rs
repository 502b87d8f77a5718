//! A node's part in `pintle rotate`.

use super::{Identity, JoinError, certificate, persist};
use crate::blocking;
use crate::options::NodeOptions;

/// Annotation of a Node. A new value asks its agent to fetch the CA bundle, to get a certificate from the first CA in
/// it, and to renew its pods' tokens.
pub const REQUESTED: &str = "pintle.io/renewal-requested";
/// Annotation of a Node: the last value of [`REQUESTED`] that its agent has carried out.
pub const COMPLETED: &str = "pintle.io/renewal-completed";
/// Where a server returns the CA bundle, as a JSON string.
pub const CA_PATH: &str = "/pintle/v1/cluster/ca";

/// Updates `held` to the servers' CA bundle and to a certificate from the current signing CA, and stores the result.
pub(crate) async fn follow_ca(
    options: &NodeOptions,
    held: &Identity,
    client: &kube::Client,
) -> Result<Identity, JoinError> {
    let request = http::Request::get(CA_PATH).body(Vec::new());
    let request = request.map_err(|error| JoinError::Request(kube::Error::HttpError(error)))?;
    let ca: String = client.request(request).await.map_err(JoinError::Request)?;
    let mut current = held.with_ca(ca.into_bytes());
    if !current.is_from_first_ca()? {
        let (certificate, key) = certificate(client, &options.node_name).await?;
        current = Identity::new(current.ca().to_vec(), certificate, key);
    }
    if !current.is_from_first_ca()? {
        return Err(JoinError::Certificate("it is not signed by the servers' current CA".to_owned()));
    }
    if !current.is_same(held) {
        let former = held.clone();
        let data_dir = options.data_dir.clone();
        blocking::run(move || former.remember_ca(&data_dir)).await?;
        persist(&current, options).await?;
    }
    Ok(current)
}
