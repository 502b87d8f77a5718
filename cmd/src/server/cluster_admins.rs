//! `restrict-admin-kubeconfig`: the group that administers the cluster through RBAC, like `kubeadm:cluster-admins`.

use std::time::Duration;

use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, RoleRef, Subject};
use kube::api::{Api, ObjectMeta, PostParams};
use pintle_base::clock;

/// The name of the group, and of its ClusterRoleBinding.
pub(crate) const GROUP: &str = "pintle:cluster-admins";

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The first attempts fail whenever the server is still waiting for a leader.
const ATTEMPTS_PER_WARNING: u64 = 120;

/// Binds the group to `cluster-admin`. An existing binding stays as its administrators have changed it.
pub(super) async fn bind(client: kube::Client) {
    let binding = ClusterRoleBinding {
        metadata: ObjectMeta { name: Some(GROUP.into()), ..ObjectMeta::default() },
        role_ref: RoleRef { kind: "ClusterRole".into(), name: "cluster-admin".into(), ..RoleRef::default() },
        subjects: Some(vec![Subject { kind: "Group".into(), name: GROUP.into(), ..Subject::default() }]),
    };

    let bindings = Api::all(client);
    for attempt in 1_u64.. {
        match bindings.create(&PostParams::default(), &binding).await {
            Ok(_) => return,
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => return,
            Err(error) if attempt.is_multiple_of(ATTEMPTS_PER_WARNING) => {
                tracing::warn!(%error, binding = GROUP, "creating the binding for admin.kubeconfig failed, will retry");
            }
            Err(_) => (),
        }
        clock::sleep(RETRY_PAUSE).await;
    }
}
