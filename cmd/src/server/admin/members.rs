//! The requests about servers that need this server's configuration: a join, and a change of the shared settings.

use std::collections::BTreeMap;

use pintle_api::status::Status;
use pintle_api::tokens::bootstrap::USER_PREFIX;
use pintle_apiserver::UserInfo;
use pintle_cluster::bundle::Bundle;
use pintle_cluster::errors::no_quorum;
use pintle_cluster::view::SETTINGS;
use pintle_common::admin_api::{JoinRequest, JoinResponse};
use pintle_common::config::MemberConfig;

use super::Routes;
use crate::bundle;
use crate::server::config::SHARED_SETTINGS;
use crate::server::{ServerConfig, check};

impl Routes {
    pub(super) async fn join(
        &self,
        user: &UserInfo,
        authorized: Result<(), Status>,
        request: JoinRequest,
    ) -> Result<JoinResponse<Bundle>, Status> {
        match authorized {
            Err(_) if user.name.starts_with(USER_PREFIX) => self.check_token(user, &request.proof).await?,
            authorized => authorized?,
        }

        let collect = || bundle::collect(&self.config);
        let check = |member: &MemberConfig| check::new_member(&self.config, member);
        self.coordinator.join(user, request, collect, check).await
    }

    pub(super) async fn change_settings(
        &self,
        changes: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Status> {
        if let Some(key) = changes.keys().find(|key| !SHARED_SETTINGS.contains(&key.as_str())) {
            return Err(Status::bad_request(format!("{key:?} is not one of {}", SHARED_SETTINGS.join(", "))));
        }
        let mut changed = serde_json::to_value(&*self.config).map_err(Status::internal)?;
        let stored = self.parts().shared.view().settings.clone().into_iter();
        for (key, value) in stored.filter(|(key, _)| SHARED_SETTINGS.contains(&key.as_str())).chain(changes.clone()) {
            changed[key] = value.into();
        }
        let changed: ServerConfig = serde_json::from_value(changed).map_err(Status::internal)?;
        check::strictly(&changed).map_err(|error| Status::bad_request(format!("{error:#}")))?;
        for (key, value) in changed.shared_settings().into_iter().filter(|(key, _)| changes.contains_key(key)) {
            self.parts().shared.put(&format!("{SETTINGS}{key}"), value).await.map_err(no_quorum)?;
        }
        Ok(self.parts().shared.view().settings.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_server_needs_ip_address_outside_cluster_networks() {
        let outcome = |ip: &str| {
            let [api, client, peer] = [6443, 2379, 2380].map(|port| format!("{ip}:{port}"));
            let member = MemberConfig { name: "c".to_owned(), id: 7, api, client, peer, witness: false };
            check::new_member(&ServerConfig::default(), &member).map_err(|error| format!("{error:#}"))
        };
        assert_eq!(outcome("10.0.0.3"), Ok(()));
        assert!(outcome("10.96.0.7").is_err_and(|text| text.contains("has an address in service-cidr")));
        assert!(outcome("host").is_err_and(|text| text.contains("write its IP address")));
    }
}
