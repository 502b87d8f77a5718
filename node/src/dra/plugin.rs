//! The calls to one DRA plugin.

use http::uri::PathAndQuery;
use pintle_base::clock;
use pintle_proto::dra_v1 as api;
use tonic::transport::Channel;

use crate::limits;
use crate::plugins::channel;
use crate::plugins::registry::PluginInfo;

/// The API versions, newest first.
const VERSIONS: [&str; 2] = ["v1", "v1beta1"];

#[derive(Clone)]
pub(super) struct Plugin {
    channel: Channel,
    version: &'static str,
}

impl Plugin {
    pub(super) fn new(info: &PluginInfo) -> Result<Self, String> {
        let is_offered = |version: &&str| info.versions.contains(&format!("{version}.DRAPlugin"));
        let unsupported = || format!("DRA driver {} speaks {:?}, but not v1.DRAPlugin", info.name, info.versions);
        Ok(Self {
            version: VERSIONS.into_iter().find(is_offered).ok_or_else(unsupported)?,
            channel: channel(&info.socket),
        })
    }

    pub(super) async fn prepare(&self, claim: &api::Claim) -> Result<Vec<api::Device>, String> {
        let mut response: api::PrepareResponse = self.call("NodePrepareResources", claim).await?;
        let result = response.claims.remove(&claim.uid).ok_or("NodePrepareResources skipped the ResourceClaim")?;
        match result.error.as_str() {
            "" => Ok(result.devices),
            error => Err(format!("NodePrepareResources failed for ResourceClaim {}: {error}", claim.name)),
        }
    }

    pub(super) async fn unprepare(&self, claim: &api::Claim) -> Result<(), String> {
        let response: api::UnprepareResponse = self.call("NodeUnprepareResources", claim).await?;
        let result = response.claims.get(&claim.uid).ok_or("NodeUnprepareResources skipped the ResourceClaim")?;
        match result.error.as_str() {
            "" => Ok(()),
            error => Err(format!("NodeUnprepareResources failed for ResourceClaim {}: {error}", claim.name)),
        }
    }

    async fn call<T: prost::Message + Default + 'static>(&self, method: &str, claim: &api::Claim) -> Result<T, String> {
        let call = async {
            let path = format!("/k8s.io.kubelet.pkg.apis.dra.{}.DRAPlugin/{method}", self.version);
            let path = PathAndQuery::try_from(path).map_err(|error| error.to_string())?;
            let mut client = tonic::client::Grpc::new(self.channel.clone());
            client.ready().await.map_err(|error| error.to_string())?;
            let request = tonic::Request::new(api::Request { claims: vec![claim.clone()] });
            let response = client.unary(request, path, tonic_prost::ProstCodec::default()).await;
            response.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
        };
        let result = clock::timeout(limits::DRA_CALL, call).await;
        result
            .unwrap_or_else(|_| Err("the driver does not respond".to_owned()))
            .map_err(|why| format!("{method}: {why}"))
    }
}
