//! CRI v1 over a Unix socket.
//!
//! The channel connects lazily and reconnects automatically, so the agent can start before its runtime and survive its
//! restart.

use std::collections::HashMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hyper_util::rt::TokioIo;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_proto::cri_v1 as api;
use pintle_proto::cri_v1::image_service_client::ImageServiceClient;
use pintle_proto::cri_v1::runtime_service_client::RuntimeServiceClient;
use tonic::transport::{Channel, Endpoint};

use super::config::{self, RuntimeConfigResponse};
use super::sandbox_image::SandboxImage;
use super::{CgroupDriver, CommandOutput, Features, Interactive, Runtime, RuntimeError, Sandbox, Wanted, label, spdy};
use crate::{images, limits, metrics};

/// containerd, CRI-O or anything else that serves CRI v1. Cheap to clone.
#[derive(Clone)]
pub struct CriRuntime {
    socket: PathBuf,
    /// For calls that the generated clients lack.
    channel: Channel,
    sandbox_image: Arc<SandboxImage>,
    runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
}

impl CriRuntime {
    /// Does not connect yet; must be called inside a tokio runtime.
    pub fn new(socket: &Path) -> Self {
        let path = socket.to_path_buf();
        let connector = tower::service_fn(move |_: http::Uri| {
            let socket = path.clone();
            async move { tokio::net::UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        // The address is only a name here: the connector above decides where bytes go.
        let channel = Endpoint::from_static("http://runtime.local").connect_with_connector_lazy(connector);
        let limit = limits::RUNTIME_MESSAGE;
        Self {
            socket: socket.to_path_buf(),
            channel: channel.clone(),
            sandbox_image: Arc::default(),
            runtime: RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(limit),
            images: ImageServiceClient::new(channel).max_decoding_message_size(limit),
        }
    }

    pub(super) fn socket(&self) -> &Path {
        &self.socket
    }

    /// The configuration in the runtime's verbose status; null if it shows none.
    pub(super) async fn configuration(&self) -> Result<serde_json::Value, RuntimeError> {
        let request = api::StatusRequest { verbose: true };
        let response = call("Status", limits::RUNTIME_CALL, self.runtime.clone().status(request)).await?;
        Ok(config::parse(&response.info))
    }

    /// `None` for runtimes without this call, such as containerd 1.7.
    async fn runtime_config(&self) -> Result<Option<RuntimeConfigResponse>, RuntimeError> {
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        let response = async {
            client.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
            let path = http::uri::PathAndQuery::from_static(config::RUNTIME_CONFIG);
            client.unary(tonic::Request::new(()), path, tonic_prost::ProstCodec::default()).await
        };
        match call("RuntimeConfig", limits::RUNTIME_CALL, response).await {
            Err(RuntimeError::Refused { .. }) => Ok(None),
            other => other.map(Some),
        }
    }
}

/// Awaits one call under its deadline and names it in errors.
async fn call<T>(
    name: &'static str,
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send,
) -> Result<T, RuntimeError> {
    let began = clock::now();
    let result = match clock::timeout(limit, call).await {
        Err(_) => Err(RuntimeError::Deadline { call: name, limit }),
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(error_of(name, &status)),
    };
    metrics::runtime_called(name, began.elapsed(), result.as_ref().is_err_and(|error| !error.is_not_found()));
    result
}

fn error_of(call: &'static str, status: &tonic::Status) -> RuntimeError {
    let message = status.message().to_owned();
    match status.code() {
        tonic::Code::NotFound => RuntimeError::NotFound { call, message },
        tonic::Code::Unavailable => RuntimeError::Unavailable { call, message },
        _ => RuntimeError::Refused { call, message },
    }
}

/// Whether the runtime has ended a command at its timeout. The word alone may be the name of a missing program.
fn is_exec_timeout(message: &str) -> bool {
    message.contains("deadline exceeded") || (message.contains("timeout") && message.contains("exceeded"))
}

/// True for runtimes that mount images: containerd since 2.1, CRI-O since 1.31.
fn mounts_images(name: &str, version: &str) -> bool {
    let mut numbers = version.trim_start_matches('v').split(['.', '-', '~', '+']).map(|part| part.parse::<u32>().ok());
    let version = (numbers.next().flatten().unwrap_or(0), numbers.next().flatten().unwrap_or(0));
    match name {
        "containerd" => version >= (2, 1),
        "cri-o" => version >= (1, 31),
        _ => false,
    }
}

/// Rounds a timeout up, because what is left of a grace period of 3 s is just under 3 s.
fn whole_seconds(timeout: Duration) -> i64 {
    i64::try_from(timeout.as_millis().div_ceil(1000)).unwrap_or(i64::MAX)
}

/// Removing what is already gone is success: the runtime's state is what counts.
fn gone_is_fine(result: Result<(), RuntimeError>) -> Result<(), RuntimeError> {
    match result {
        Err(error) if error.is_not_found() => Ok(()),
        other => other,
    }
}

fn of_pod(pod_uid: Option<&str>) -> HashMap<String, String> {
    pod_uid.map(|uid| (label::POD_UID.to_owned(), uid.to_owned())).into_iter().collect()
}

/// The network namespace from the verbose sandbox information: a JSON text with the OCI specification in it.
fn namespace_path(info: &HashMap<String, String>) -> Option<PathBuf> {
    let info: serde_json::Value = serde_json::from_str(info.get("info")?).ok()?;
    info.pointer("/runtimeSpec/linux/namespaces")?
        .as_array()?
        .iter()
        .find(|namespace| namespace["type"] == "network")
        .and_then(|namespace| namespace["path"].as_str())
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
}

#[async_trait]
impl Runtime for CriRuntime {
    async fn version(&self) -> Result<String, RuntimeError> {
        let request = api::VersionRequest { version: "v1".to_owned() };
        let response = call("Version", limits::RUNTIME_CALL, self.runtime.clone().version(request)).await?;
        Ok(format!("{}://{}", response.runtime_name, response.runtime_version))
    }

    fn is_real(&self) -> bool {
        true
    }

    fn endpoint(&self) -> String {
        self.socket.display().to_string()
    }

    async fn conditions(&self) -> Result<Vec<api::RuntimeCondition>, RuntimeError> {
        let request = api::StatusRequest { verbose: false };
        let response = call("Status", limits::RUNTIME_CALL, self.runtime.clone().status(request)).await?;
        Ok(response.status.unwrap_or_default().conditions)
    }

    async fn features(&self) -> Result<Features, RuntimeError> {
        let request = api::VersionRequest { version: "v1".to_owned() };
        let version = call("Version", limits::RUNTIME_CALL, self.runtime.clone().version(request)).await?;
        let request = api::StatusRequest { verbose: false };
        let status = call("Status", limits::RUNTIME_CALL, self.runtime.clone().status(request)).await?;
        let handlers = |can: fn(&api::RuntimeHandlerFeatures) -> bool| {
            let able = status.runtime_handlers.iter().filter(|handler| handler.features.as_ref().is_some_and(can));
            able.map(|handler| handler.name.clone()).collect()
        };
        Ok(Features {
            strict_groups: status.features.as_ref().is_some_and(|features| features.supplemental_groups_policy),
            user_namespaces: handlers(|features| features.user_namespaces),
            recursive_read_only: handlers(|features| features.recursive_read_only_mounts),
            image_mounts: mounts_images(&version.runtime_name, &version.runtime_version),
        })
    }

    async fn supports_cdi(&self) -> Result<bool, RuntimeError> {
        Ok(config::supports_cdi(&self.version().await?, &self.configuration().await?))
    }

    async fn cgroup_driver(&self) -> Result<CgroupDriver, RuntimeError> {
        Ok(config::cgroup_driver(self.runtime_config().await?, &self.configuration().await?))
    }

    async fn run_sandbox(&self, config: api::PodSandboxConfig, handler: &str) -> Result<String, RuntimeError> {
        self.sandbox_image.ensure(self).await;
        let request = api::RunPodSandboxRequest { config: Some(config), runtime_handler: handler.to_owned() };
        let mut client = self.runtime.clone();
        let limit = limits::RUNTIME_SANDBOX_CREATION;
        let mut response = call("RunPodSandbox", limit, client.run_pod_sandbox(request.clone())).await;
        if let Err(error) = &response
            && self.sandbox_image.recover(self, error).await
        {
            response = call("RunPodSandbox", limit, client.run_pod_sandbox(request)).await;
        }
        Ok(response?.pod_sandbox_id)
    }

    async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        let request = api::StopPodSandboxRequest { pod_sandbox_id: id.to_owned() };
        let mut client = self.runtime.clone();
        let response = call("StopPodSandbox", limits::RUNTIME_SANDBOX_CALL, client.stop_pod_sandbox(request)).await;
        gone_is_fine(response.map(|_| ()))
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        let request = api::RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() };
        let mut client = self.runtime.clone();
        let response = call("RemovePodSandbox", limits::RUNTIME_SANDBOX_CALL, client.remove_pod_sandbox(request)).await;
        gone_is_fine(response.map(|_| ()))
    }

    async fn sandboxes(&self, pod_uid: Option<&str>) -> Result<Vec<api::PodSandbox>, RuntimeError> {
        let filter = api::PodSandboxFilter { label_selector: of_pod(pod_uid), ..Default::default() };
        let request = api::ListPodSandboxRequest { filter: Some(filter) };
        let response =
            call("ListPodSandbox", limits::RUNTIME_CALL, self.runtime.clone().list_pod_sandbox(request)).await?;
        Ok(response.items)
    }

    async fn sandbox(&self, id: &str) -> Result<Sandbox, RuntimeError> {
        let request = api::PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: true };
        let mut client = self.runtime.clone();
        let response = call("PodSandboxStatus", limits::RUNTIME_CALL, client.pod_sandbox_status(request)).await?;
        let network_namespace = namespace_path(&response.info);
        let status = response.status.ok_or(RuntimeError::Incomplete { call: "PodSandboxStatus", field: "status" })?;
        Ok(Sandbox { status, network_namespace })
    }

    async fn create_container(
        &self,
        sandbox_id: &str,
        config: api::ContainerConfig,
        sandbox: api::PodSandboxConfig,
    ) -> Result<String, RuntimeError> {
        let request = api::CreateContainerRequest {
            pod_sandbox_id: sandbox_id.to_owned(),
            config: Some(config),
            sandbox_config: Some(sandbox),
        };
        let mut client = self.runtime.clone();
        let response = call("CreateContainer", limits::RUNTIME_SANDBOX_CALL, client.create_container(request)).await?;
        Ok(response.container_id)
    }

    async fn start_container(&self, id: &str) -> Result<(), RuntimeError> {
        let request = api::StartContainerRequest { container_id: id.to_owned() };
        let mut client = self.runtime.clone();
        call("StartContainer", limits::RUNTIME_SANDBOX_CALL, client.start_container(request)).await.map(|_| ())
    }

    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        let request = api::StopContainerRequest { container_id: id.to_owned(), timeout: whole_seconds(grace) };
        let mut client = self.runtime.clone();
        let limit = grace.saturating_add(limits::RUNTIME_SANDBOX_CALL);
        gone_is_fine(call("StopContainer", limit, client.stop_container(request)).await.map(|_| ()))
    }

    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        let request = api::RemoveContainerRequest { container_id: id.to_owned() };
        let mut client = self.runtime.clone();
        let response = call("RemoveContainer", limits::RUNTIME_SANDBOX_CALL, client.remove_container(request)).await;
        gone_is_fine(response.map(|_| ()))
    }

    async fn containers(&self, pod_uid: Option<&str>) -> Result<Vec<api::Container>, RuntimeError> {
        let filter = api::ContainerFilter { label_selector: of_pod(pod_uid), ..Default::default() };
        let request = api::ListContainersRequest { filter: Some(filter) };
        let response =
            call("ListContainers", limits::RUNTIME_CALL, self.runtime.clone().list_containers(request)).await?;
        Ok(response.containers)
    }

    async fn usage(&self) -> Result<Vec<api::ContainerStats>, RuntimeError> {
        let request = api::ListContainerStatsRequest::default();
        let mut client = self.runtime.clone();
        let response = call("ListContainerStats", limits::RUNTIME_CALL, client.list_container_stats(request)).await?;
        Ok(response.stats)
    }

    async fn container(&self, id: &str) -> Result<api::ContainerStatus, RuntimeError> {
        let request = api::ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
        let mut client = self.runtime.clone();
        let response = call("ContainerStatus", limits::RUNTIME_CALL, client.container_status(request)).await?;
        response.status.ok_or(RuntimeError::Incomplete { call: "ContainerStatus", field: "status" })
    }

    async fn resize_container(&self, id: &str, size: api::LinuxContainerResources) -> Result<(), RuntimeError> {
        let request = api::UpdateContainerResourcesRequest {
            container_id: id.to_owned(),
            linux: Some(size),
            ..Default::default()
        };
        let mut client = self.runtime.clone();
        let response = client.update_container_resources(request);
        call("UpdateContainerResources", limits::RUNTIME_SANDBOX_CALL, response).await.map(|_| ())
    }

    async fn reopen_log(&self, id: &str) -> Result<(), RuntimeError> {
        let request = api::ReopenContainerLogRequest { container_id: id.to_owned() };
        let mut client = self.runtime.clone();
        call("ReopenContainerLog", limits::RUNTIME_CALL, client.reopen_container_log(request)).await.map(|_| ())
    }

    async fn run_command(&self, id: &str, command: &[String], limit: Duration) -> Result<CommandOutput, RuntimeError> {
        let timeout = whole_seconds(limit).max(1);
        let request = api::ExecSyncRequest { container_id: id.to_owned(), cmd: command.to_vec(), timeout };
        let mut client = self.runtime.clone();
        // The runtime enforces the timeout itself; ours only guards against a runtime that hangs.
        let guard = limit.saturating_add(limits::RUNTIME_CALL);
        let response = match call("ExecSync", guard, client.exec_sync(request)).await {
            Err(RuntimeError::Refused { message, .. }) if is_exec_timeout(&message) => {
                return Err(RuntimeError::Deadline { call: "ExecSync", limit });
            }
            other => other?,
        };
        Ok(CommandOutput { stdout: response.stdout, stderr: response.stderr, exit_code: response.exit_code })
    }

    async fn exec(&self, id: &str, command: &[String], wanted: Wanted) -> Result<Interactive, RuntimeError> {
        let request = api::ExecRequest {
            container_id: id.to_owned(),
            cmd: command.to_vec(),
            tty: wanted.tty,
            stdin: wanted.stdin,
            stdout: wanted.stdout,
            // A terminal has one output: the runtime refuses a separate stderr.
            stderr: wanted.stderr && !wanted.tty,
        };
        let response = call("Exec", limits::RUNTIME_CALL, self.runtime.clone().exec(request)).await?;
        spdy::open(&response.url, wanted).await.map_err(RuntimeError::Stream)
    }

    async fn attach(&self, id: &str, wanted: Wanted) -> Result<Interactive, RuntimeError> {
        let request = api::AttachRequest {
            container_id: id.to_owned(),
            tty: wanted.tty,
            stdin: wanted.stdin,
            stdout: wanted.stdout,
            stderr: wanted.stderr && !wanted.tty,
        };
        let response = call("Attach", limits::RUNTIME_CALL, self.runtime.clone().attach(request)).await?;
        spdy::open(&response.url, wanted).await.map_err(RuntimeError::Stream)
    }

    async fn image(&self, name: &str) -> Result<Option<api::Image>, RuntimeError> {
        let image = api::ImageSpec { image: name.to_owned(), ..Default::default() };
        let request = api::ImageStatusRequest { image: Some(image), verbose: false };
        let response = call("ImageStatus", limits::RUNTIME_CALL, self.images.clone().image_status(request)).await?;
        Ok(response.image.filter(|image| !image.id.is_empty()))
    }

    async fn mount_image(&self, reference: &str, target: &Path) -> Result<(), RuntimeError> {
        images::mount(&self.socket, reference, target)
            .await
            .map_err(|error| RuntimeError::Refused { call: "mount image", message: Chain(&error).to_string() })
    }

    async fn pull(&self, name: &str, auth: Option<api::AuthConfig>) -> Result<String, RuntimeError> {
        let image = api::ImageSpec { image: name.to_owned(), ..Default::default() };
        let request = api::PullImageRequest { image: Some(image), auth, sandbox_config: None };
        match self.images.clone().pull_image(request).await {
            Ok(response) => Ok(response.into_inner().image_ref),
            Err(status) => Err(error_of("PullImage", &status)),
        }
    }

    async fn images(&self) -> Result<Vec<api::Image>, RuntimeError> {
        let request = api::ListImagesRequest { filter: None };
        let response = call("ListImages", limits::RUNTIME_CALL, self.images.clone().list_images(request)).await?;
        Ok(response.images)
    }

    async fn remove_image(&self, id: &str) -> Result<(), RuntimeError> {
        let image = api::ImageSpec { image: id.to_owned(), ..Default::default() };
        let request = api::RemoveImageRequest { image: Some(image) };
        let response =
            call("RemoveImage", limits::RUNTIME_SANDBOX_CALL, self.images.clone().remove_image(request)).await;
        gone_is_fine(response.map(|_| ()))
    }

    async fn image_store(&self) -> Result<Option<PathBuf>, RuntimeError> {
        let request = api::ImageFsInfoRequest {};
        let response = call("ImageFsInfo", limits::RUNTIME_CALL, self.images.clone().image_fs_info(request)).await?;
        let filesystem = response.image_filesystems.into_iter().find_map(|found| found.fs_id);
        Ok(filesystem.map(|filesystem| PathBuf::from(filesystem.mountpoint)).filter(|path| path.is_absolute()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grace_period_is_not_shortened_by_rounding() {
        let timeouts = [0, 2999, 3000, 3001].map(Duration::from_millis);
        assert_eq!(timeouts.map(whole_seconds), [0, 3, 3, 4]);
        assert_eq!(whole_seconds(Duration::MAX), i64::MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_changes_get_as_much_time_as_with_a_kubelet() {
        fn seconds<T: std::fmt::Debug>(result: Result<T, RuntimeError>) -> u64 {
            match result {
                Err(RuntimeError::Deadline { limit, .. }) => limit.as_secs(),
                other => panic!("not a timeout: {other:?}"),
            }
        }

        let directory = tempfile::tempdir().expect("directory");
        let socket = directory.path().join("cri.sock");
        let _never_accepts = tokio::net::UnixListener::bind(&socket).expect("bind");
        let runtime = CriRuntime::new(&socket);

        assert_eq!(seconds(runtime.run_sandbox(api::PodSandboxConfig::default(), "").await), 240);
        assert_eq!(seconds(runtime.stop_container("a", Duration::from_secs(30)).await), 150);
        assert_eq!(seconds(runtime.remove_container("a").await), 120);
        assert_eq!(seconds(runtime.resize_container("a", api::LinuxContainerResources::default()).await), 120);
    }

    #[test]
    fn versions_that_mount_images() {
        let table = [
            ("containerd", "1.6.20~ds1", false),
            ("containerd", "2.0.5", false),
            ("containerd", "v2.1.0-rc.1", true),
            ("containerd", "3", true),
            ("cri-o", "1.30.2", false),
            ("cri-o", "1.31.0", true),
            ("other", "9.9", false),
            ("containerd", "", false),
        ];
        for (name, version, want) in table {
            assert_eq!(mounts_images(name, version), want, "{name} {version}");
        }
    }

    #[test]
    fn the_network_namespace_is_read_from_the_verbose_answer() {
        let info = |text: &str| HashMap::from([("info".to_owned(), text.to_owned())]);
        let good = r#"{"runtimeSpec":{"linux":{"namespaces":[{"type":"pid"},{"type":"network","path":"/run/ns/a"}]}}}"#;
        assert_eq!(namespace_path(&info(good)), Some(PathBuf::from("/run/ns/a")));
        let host = r#"{"runtimeSpec":{"linux":{"namespaces":[{"type":"network"}]}}}"#;
        assert_eq!(namespace_path(&info(host)), None);
        assert_eq!(namespace_path(&info("[")), None);
    }
}
