//! A device plugin with real containers: devices are counted, allocated to one pod at a time, and the allocations
//! survive an agent restart.

use std::collections::HashMap;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pintle_base::clock;
use pintle_base::testing::skip;
use pintle_proto::device_plugins as api;
use pintle_proto::device_plugins::device_plugin_server::{DevicePlugin, DevicePluginServer};
use pintle_proto::device_plugins::registration_client::RegistrationClient;
use pintle_proto::pod_resources;
use pintle_proto::pod_resources::pod_resources_lister_client::PodResourcesListerClient;
use pintle_tests::{Cluster, can_run_containers};
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::{UnixListenerStream, WatchStream};
use tonic::{Request, Response, Status};

const RESOURCE: &str = "example.com/probe";

/// A device plugin whose devices are all `/dev/null`.
struct Plugin(watch::Receiver<Vec<(&'static str, bool)>>);

type Devices = std::pin::Pin<Box<dyn tokio_stream::Stream<Item = Result<api::ListAndWatchResponse, Status>> + Send>>;

#[tonic::async_trait]
impl DevicePlugin for Plugin {
    async fn get_device_plugin_options(
        &self,
        _: Request<api::Empty>,
    ) -> Result<Response<api::DevicePluginOptions>, Status> {
        Ok(Response::new(api::DevicePluginOptions::default()))
    }

    type ListAndWatchStream = Devices;

    async fn list_and_watch(&self, _: Request<api::Empty>) -> Result<Response<Devices>, Status> {
        let lists = WatchStream::new(self.0.clone()).map(|devices| {
            let device = |(id, healthy): (&str, bool)| api::Device {
                id: id.to_owned(),
                health: if healthy { "Healthy" } else { "Unhealthy" }.to_owned(),
                topology: None,
            };
            Ok(api::ListAndWatchResponse { devices: devices.into_iter().map(device).collect() })
        });
        Ok(Response::new(Box::pin(lists)))
    }

    async fn get_preferred_allocation(
        &self,
        _: Request<api::PreferredAllocationRequest>,
    ) -> Result<Response<api::PreferredAllocationResponse>, Status> {
        Err(Status::unimplemented("not promised"))
    }

    async fn allocate(
        &self,
        request: Request<api::AllocateRequest>,
    ) -> Result<Response<api::AllocateResponse>, Status> {
        let output = |wish: api::ContainerAllocateRequest| api::ContainerAllocateResponse {
            envs: HashMap::from([("PROBES".to_owned(), wish.devices_ids.join(","))]),
            devices: vec![api::DeviceSpec {
                container_path: "/dev/probe".into(),
                host_path: "/dev/null".into(),
                permissions: "rw".into(),
            }],
            mounts: vec![api::Mount { container_path: "/shared".into(), host_path: "/etc".into(), read_only: true }],
            ..Default::default()
        };
        let container_responses = request.into_inner().container_requests.into_iter().map(output).collect();
        Ok(Response::new(api::AllocateResponse { container_responses }))
    }

    async fn pre_start_container(
        &self,
        _: Request<api::PreStartContainerRequest>,
    ) -> Result<Response<api::PreStartContainerResponse>, Status> {
        Err(Status::unimplemented("not promised"))
    }
}

/// Socket paths are limited to about 100 bytes, so the directory is named by its descriptor.
fn short(directory: &Path, name: &str) -> (std::fs::File, PathBuf) {
    let opened = std::fs::File::open(directory).expect("opened");
    let path = format!("/proc/self/fd/{}/{name}", opened.as_raw_fd());
    (opened, path.into())
}

async fn register(directory: &Path, endpoint: &str) -> Result<(), Status> {
    let (_open, socket) = short(directory, "kubelet.sock");
    let channel = tonic::transport::Endpoint::from_shared(format!("unix://{}", socket.display())).expect("an address");
    let channel = channel.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let request = api::RegisterRequest {
        version: "v1beta1".into(),
        endpoint: endpoint.into(),
        resource_name: RESOURCE.into(),
        options: None,
    };
    RegistrationClient::new(channel).register(request).await.map(drop)
}

/// Asks the pod-resources socket for the ids of the devices of `pod`, and for those of all allocatable devices.
async fn reported_devices(directory: &Path, pod: &str) -> Result<[String; 2], Box<dyn std::error::Error>> {
    let (_open, socket) = short(directory, "kubelet.sock");
    let mut client = PodResourcesListerClient::connect(format!("unix://{}", socket.display())).await?;
    let request = pod_resources::GetPodResourcesRequest { pod_name: pod.into(), pod_namespace: "default".into() };
    let found = client.get(request).await?.into_inner().pod_resources.expect("a pod");
    let listed = client.list(pod_resources::ListPodResourcesRequest {}).await?.into_inner();
    assert!(listed.pod_resources.contains(&found), "{listed:?}");

    let all = client.get_allocatable_resources(pod_resources::AllocatableResourcesRequest {}).await?.into_inner();
    let lists = [&found.containers[0].devices, &all.devices];
    Ok(lists.map(|devices| devices.iter().map(|device| device.device_ids.concat()).collect()))
}

#[test]
fn a_device_has_one_user_at_a_time() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime");
    let _entered = runtime.enter();
    let cluster = Cluster::up_steady("devices", &["--port", "0", "--servers", "1", "--agents", "1"]);
    let directory = cluster.path("w1/data/device-plugins");
    // A node can be Ready before its agent serves plugins, and the agent removes older sockets when it begins to.
    cluster.until("the agent serves plugins", 60, || directory.join("kubelet.sock").exists().then_some(()));
    let (devices, list) = watch::channel(vec![("a", true), ("b", true), ("c", false)]);
    let (_open, socket) = short(&directory, "probe.sock");
    let serve = || {
        let calls = UnixListenerStream::new(UnixListener::bind(&socket).expect("a socket"));
        let serving = tonic::transport::Server::builder().add_service(DevicePluginServer::new(Plugin(list.clone())));
        runtime.spawn(serving.serve_with_incoming(calls));
    };
    serve();
    let registered = || runtime.block_on(register(&directory, "probe.sock")).ok();
    cluster.until("the plugin is registered", 60, registered);

    println!("step: the node counts its devices, and the scheduler keeps to them");
    let amounts = || {
        let node = cluster.kubectl(&["get", "node", "w1", "-o", "json"]).ok();
        let status = &serde_json::from_str::<Value>(&node).expect("JSON")["status"];
        ["capacity", "allocatable"].map(|of| status[of][RESOURCE].as_str().unwrap_or_default().to_owned())
    };
    cluster.until("the devices are counted", 60, || (amounts() == ["3", "2"]).then_some(()));
    let pod = |name: &str| {
        let resources = json!({"limits": {RESOURCE: 1}});
        // The pod's volume must cover the plugin's read-only mount.
        let mounts = json!([{"name": "v", "mountPath": "/shared"}]);
        let volumes = json!([{"name": "v", "emptyDir": {}}]);
        let script = "test -c /dev/probe && test ! -e /shared/passwd && echo $PROBES && exec sleep 100000";
        let container = json!({"name": "c", "image": "pintle.local/busybox:1", "command": ["sh", "-c", script], "resources": resources, "volumeMounts": mounts});
        let spec = json!({"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        cluster.kubectl_with(&["apply", "-f", "-"], &pod.to_string()).ok();
    };
    let has = |name: &str| {
        let mut before = String::new();
        cluster.until(&format!("{name} has a device"), 120, || {
            let status = cluster.kubectl(&["get", "pod", name, "-o", "jsonpath={.status}"]).stdout;
            if status != before {
                println!("{name}: {status}");
                before.clone_from(&status);
            }
            assert!(!status.contains(r#""phase":"Failed""#), "{status}");
            Some(cluster.kubectl(&["logs", name]).stdout.trim().to_owned()).filter(|log| !log.is_empty())
        })
    };
    pod("one");
    pod("two");
    let mut given = [has("one"), has("two")];
    given.sort();
    assert_eq!(given, ["a", "b"]);
    pod("three");
    cluster.until("the third one waits", 60, || {
        let conditions =
            cluster.kubectl(&["get", "pod", "three", "-o", "jsonpath={.status.conditions[*].message}"]).ok();
        conditions.contains("Insufficient example.com/probe").then_some(())
    });

    println!("step: an agent that starts anew knows who has which device");
    let had = has("two");
    cluster.pintle(&["cluster", "kill", "w1"]).ok();
    cluster.pintle(&["cluster", "start", "w1"]).ok();
    // This is how a plugin learns of the restart.
    cluster.until("the plugin's socket is removed", 120, || (!socket.exists()).then_some(()));
    serve();
    cluster.until("the plugin is registered again", 120, registered);
    cluster.kubectl(&["delete", "pod", "two", "--timeout=240s"]).ok();
    assert_eq!(has("three"), had);

    println!("step: a device that fails is counted no more");
    devices.send_replace(vec![("a", false), ("b", true), ("c", false)]);
    cluster.until("one is left", 60, || (amounts() == ["3", "1"]).then_some(()));

    println!("step: the pod-resources socket reports allocations from before and after the restart");
    let reported = |pod: &str| runtime.block_on(reported_devices(&cluster.path("w1/data/pod-resources"), pod));
    for pod in ["one", "three"] {
        assert_eq!(reported(pod).expect("reported"), [has(pod), "b".to_owned()]);
    }
    assert!(reported("two").is_err_and(|error| error.to_string().contains("pod two in namespace default not found")));

    println!("step: a second process registers before it listens, and the first takes over when it ends");
    let (second_devices, second_list) = watch::channel(vec![("a", true), ("b", true), ("c", true)]);
    let second_socket = socket.with_file_name("second.sock");
    let listening = async {
        clock::sleep(Duration::from_millis(300)).await;
        let calls = UnixListenerStream::new(UnixListener::bind(&second_socket).expect("a socket"));
        let serving = tonic::transport::Server::builder().add_service(DevicePluginServer::new(Plugin(second_list)));
        runtime.spawn(serving.serve_with_incoming(calls));
    };
    let (result, ()) = runtime.block_on(async { tokio::join!(register(&directory, "second.sock"), listening) });
    result.expect("registered");
    cluster.until("the second process counts", 60, || (amounts() == ["3", "3"]).then_some(()));
    std::fs::remove_file(&second_socket).expect("removed");
    drop(second_devices);
    cluster.until("the first process counts", 60, || (amounts() == ["3", "1"]).then_some(()));
}
