//! `etcdserverpb.Auth`: users, roles, logins.

use pintle_proto::etcdserverpb::auth_server::Auth as AuthService;
use pintle_proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
    AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse,
    AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest,
    AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
};
use tonic::{Request, Response, Status};

use super::{acting, leader, require_voter};
use crate::store::Store;

pub(super) struct Auth {
    store: Store,
}

impl Auth {
    pub fn new(store: Store) -> Self {
        Self { store }
    }

    /// The store with the caller's permissions, and the request.
    fn admit<T>(&self, request: Request<T>) -> Result<(Store, T), Status> {
        leader::require(&self.store, request.metadata())?;
        require_voter(&self.store)?;
        Ok((acting(&self.store, &request), request.into_inner()))
    }
}

/// Implements the service. Calls that return only a header are listed in a table, the others are written out.
macro_rules! service {
    (
        changes { $($call:ident($request:ident) -> $response:ident = |$store:ident, $message:ident| $run:expr;)* }
        $($others:tt)*
    ) => {
        #[tonic::async_trait]
        impl AuthService for Auth {
            $(
                async fn $call(&self, request: Request<$request>) -> Result<Response<$response>, Status> {
                    let ($store, $message) = self.admit(request)?;
                    Ok(Response::new($response { header: $run.await? }))
                }
            )*
            $($others)*
        }
    };
}

service! {
    changes {
        auth_enable(AuthEnableRequest) -> AuthEnableResponse = |store, _asked| store.auth_enable();
        auth_disable(AuthDisableRequest) -> AuthDisableResponse = |store, _asked| store.auth_disable();
        user_add(AuthUserAddRequest) -> AuthUserAddResponse = |store, message| store.user_add(message);
        user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse = |store, message| store.user_delete(message);
        user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse =
            |store, message| store.user_change_password(message);
        user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse =
            |store, message| store.user_grant_role(message);
        user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse =
            |store, message| store.user_revoke_role(message);
        role_add(AuthRoleAddRequest) -> AuthRoleAddResponse = |store, message| store.role_add(message);
        role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = |store, message| store.role_delete(message);
        role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse =
            |store, message| store.role_grant_permission(message);
        role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse =
            |store, message| store.role_revoke_permission(message);
    }

    async fn auth_status(&self, request: Request<AuthStatusRequest>) -> Result<Response<AuthStatusResponse>, Status> {
        let (store, _) = self.admit(request)?;
        let (header, enabled, auth_revision) = store.auth_status().await?;
        Ok(Response::new(AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        let (store, AuthenticateRequest { name, password }) = self.admit(request)?;
        let (header, token) = store.authenticate(name, password).await?;
        Ok(Response::new(AuthenticateResponse { header, token }))
    }

    async fn user_get(&self, request: Request<AuthUserGetRequest>) -> Result<Response<AuthUserGetResponse>, Status> {
        let (store, inner) = self.admit(request)?;
        let (header, roles) = store.user_get(&inner.name).await?;
        Ok(Response::new(AuthUserGetResponse { header, roles }))
    }

    async fn user_list(
        &self,
        request: Request<AuthUserListRequest>,
    ) -> Result<Response<AuthUserListResponse>, Status> {
        let (store, _) = self.admit(request)?;
        let (header, users) = store.user_list().await?;
        Ok(Response::new(AuthUserListResponse { header, users }))
    }

    async fn role_get(&self, request: Request<AuthRoleGetRequest>) -> Result<Response<AuthRoleGetResponse>, Status> {
        let (store, inner) = self.admit(request)?;
        let (header, perm) = store.role_get(&inner.role).await?;
        Ok(Response::new(AuthRoleGetResponse { header, perm }))
    }

    async fn role_list(
        &self,
        request: Request<AuthRoleListRequest>,
    ) -> Result<Response<AuthRoleListResponse>, Status> {
        let (store, _) = self.admit(request)?;
        let (header, roles) = store.role_list().await?;
        Ok(Response::new(AuthRoleListResponse { header, roles }))
    }
}
