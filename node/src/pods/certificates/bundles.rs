//! Reads the trust anchors that a `clusterTrustBundle` source selects.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use kube::Api;
use kube::api::ListParams;
use pintle_base::error::Chain;
use pintle_client::json::Lenient;
use pintle_rules::LabelQuery;
use pintle_rules::promoted::ClusterTrustBundle;

/// Returns the anchors as PEM. The errors are the kubelet's.
pub(super) async fn read(client: &kube::Client, source: &ClusterTrustBundleProjection) -> Result<String, String> {
    let api: Api<Lenient<ClusterTrustBundle>> = Api::all(client.clone());
    let failed = |error: kube::Error| format!("while getting ClusterTrustBundle: {}", Chain(&error));
    let (bundles, if_none) = match &source.name {
        Some(name) => (
            api.get_opt(name).await.map_err(failed)?.into_iter().map(|Lenient(bundle)| bundle).collect(),
            format!("while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io {name:?} not found"),
        ),
        None => {
            let signer = source.signer_name.as_deref().unwrap_or_default();
            let query = LabelQuery::compile(source.label_selector.as_ref()).map_err(|error| error.to_string())?;
            let of_signer = ListParams::default().fields(&format!("spec.signerName={signer}"));
            let list = api.list(&of_signer).await.map_err(failed)?;
            let mut bundles: Vec<_> = list.into_iter().map(|Lenient(bundle)| bundle).collect();
            bundles.retain(|bundle| query.matches(bundle.metadata.labels.as_ref()));
            (bundles, "combination of signerName and labelSelector matched zero ClusterTrustBundles".to_owned())
        }
    };
    if bundles.is_empty() && source.optional != Some(true) {
        return Err(if_none);
    }
    merge(bundles.iter().map(|bundle| bundle.spec.trust_bundle.as_str()))
}

/// Removes duplicates and comments. The order depends only on the content, so an unchanged set leaves the file alone.
fn merge<'a>(bundles: impl Iterator<Item = &'a str>) -> Result<String, String> {
    let mut anchors = BTreeSet::new();
    for bundle in bundles {
        let blocks =
            pem::parse_many(bundle).map_err(|error| format!("a ClusterTrustBundle is not valid PEM: {error}"))?;
        anchors.extend(blocks.into_iter().map(pem::Pem::into_contents));
    }
    Ok(anchors.into_iter().map(|der| super::keys::to_pem("CERTIFICATE", der)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundles_are_merged_without_duplicates_and_comments() {
        let [a, b] =
            ["AAAA", "BBBB"].map(|text| format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"));
        let merged = merge([format!("# ours\n{b}{a}").as_str(), &b].into_iter());
        assert_eq!(merged, Ok(format!("{a}{b}")));
    }
}
