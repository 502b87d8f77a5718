//! Deploys the drill's application: a web server and a client on each node, the paths between them, and two workloads
//! of a single pod. A path that cannot be set up is left out with its reason, and does not affect the others.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::api::{Api, Failure, items, text};
use super::impact::{
    CLUSTER_IP, DNS, INGRESS, LOAD_BALANCER, NODE_PORT, PATHS, SINGLE_PODS, SINGLE_REPLICA, STATEFUL_SET,
};
use super::manifests::{self, BALANCER_PORT, CLIENT, PREFERENCE, Template, WEB};
use super::nodes::{Node, is_ready};
use super::options::Options;
use super::pod::{PORT, micros};
use super::program;
use super::wait::wait;

/// Time for pulling the image and starting the pods.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for a load balancer or an Ingress to get its address. A cluster without a controller for them costs this time.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Microseconds between each client's requests to a single pod.
const SINGLE_POD_PERIOD: u64 = 200_000;

/// How the requests of a path are sent.
#[derive(Clone)]
pub(super) enum Route {
    /// By the client on each node, with a period in microseconds.
    Inside { address: String, period: u64 },
    /// By the drill itself, to each `host:port`.
    Outside(Vec<String>),
}

/// Each path's route, or the reason why it has none.
pub(super) type Routes = BTreeMap<&'static str, Result<Route, String>>;

pub(super) struct Application<'a> {
    pub api: &'a Api,
    pub namespace: &'a str,
    pub hosts: &'a [Node],
    pub options: &'a Options,
}

impl Application<'_> {
    pub async fn deploy(&self, image: &str) -> Routes {
        let mut routes = match self.try_deploy(image).await {
            Ok(routes) => routes,
            Err(reason) => PATHS.into_iter().chain(SINGLE_PODS).map(|path| (path, Err(reason.clone()))).collect(),
        };
        routes.retain(|path, _| self.check_wanted(path).is_ok());
        routes
    }

    /// The host name of the Ingress.
    pub fn host(&self) -> String {
        format!("{}.example.com", self.namespace)
    }

    /// Moves the pod of one of [`SINGLE_PODS`] to `node`, so that the next fault hits it.
    pub async fn place(&self, workload: &str, node: Option<&str>) -> Result<(), String> {
        let node = self.hosts.iter().find(|host| Some(host.name.as_str()) == node);
        let node = node.ok_or("the machine runs none of the drill's pods")?;
        let resource = if workload == STATEFUL_SET { "statefulsets" } else { "deployments" };
        let preference = manifests::preference(node);

        let advance = async || {
            let pods = self.pods(workload).await?;
            let [pod] = &pods[..] else { return Err(format!("{workload} has {} pods", pods.len())) };
            if !is_ready(pod) || !pod["metadata"]["deletionTimestamp"].is_null() {
                return Err(format!("the pod of {workload} is not ready"));
            }
            if pod["spec"]["nodeName"] == node.name {
                return Ok(());
            }

            let sent = if pod.pointer(PREFERENCE) == Some(&preference) {
                let path = format!("{}/{}", self.collection("v1", "pods"), text(&pod["metadata"]["name"]));
                self.api.send(Method::DELETE, &path, &Value::Null).await
            } else {
                let path = format!("{}/{workload}", self.collection("apps/v1", resource));
                let patch = json!([{"op": "add", "path": format!("/spec/template{PREFERENCE}"), "value": preference}]);
                self.api.send(Method::PATCH, &path, &patch).await
            };
            sent.map_err(|failure| format!("move the pod of {workload}: {failure}"))?;
            Err(format!("the pod of {workload} does not run on {}", node.name))
        };
        wait(START_TIMEOUT, advance).await.map_err(|reason| format!("it could not be moved to {}: {reason}", node.name))
    }

    async fn try_deploy(&self, image: &str) -> Result<Routes, String> {
        if self.hosts.is_empty() {
            return Err("the drill found no ready node with an IP address".to_owned());
        }
        println!("starting pods of {image} on {} nodes", self.hosts.len());
        let parts = self.upload_program().await;
        let template = Template { image, hosts: self.hosts, parts: parts.clone().unwrap_or_default() };
        let web = self.create_service(&manifests::service(WEB, WEB, "ClusterIP")).await?;
        self.deploy_web(&template).await?;

        let inside = async {
            parts?;
            self.deploy_clients(&template, web).await
        };
        let (inside, node_port, balancer, ingress) =
            tokio::join!(inside, self.node_port(), self.load_balancer(), self.ingress());

        let mut routes = inside.unwrap_or_else(|reason: String| {
            [CLUSTER_IP, DNS].into_iter().chain(SINGLE_PODS).map(|path| (path, Err(reason.clone()))).collect()
        });
        routes.extend([(NODE_PORT, node_port), (LOAD_BALANCER, balancer), (INGRESS, ingress)]);
        Ok(routes)
    }

    /// The node port can be measured with permissions for Deployments and Services alone.
    async fn deploy_web(&self, template: &Template<'_>) -> Result<(), String> {
        let started = match self.api.create(&self.collection("apps/v1", "daemonsets"), &template.web()).await {
            Ok(_) => self.wait_for_pods(WEB, self.hosts.len()).await,
            Err(Failure::Rejected { code: 403, .. }) => {
                self.create("deployments", &template.web_deployment()).await?;
                self.wait_for_web_deployment().await
            }
            Err(failure) => return Err(format!("create daemonsets/{WEB}: {failure}")),
        };
        started.map_err(|reason| format!("{reason}; name a BusyBox image with --image"))
    }

    async fn wait_for_web_deployment(&self) -> Result<(), String> {
        let path = format!("{}/{WEB}", self.collection("apps/v1", "deployments"));
        let check = async || {
            let web = self.api.get(&path).await.map_err(|failure| format!("read deployments/{WEB}: {failure}"))?;
            let is_available = web["status"]["availableReplicas"] == self.hosts.len();
            if is_available { Ok(()) } else { Err(format!("not all pods of {WEB} are ready")) }
        };
        wait(START_TIMEOUT, check).await
    }

    /// Returns the number of ConfigMaps.
    async fn upload_program(&self) -> Result<usize, String> {
        let own = program::architecture();
        if let Some(Node { name, architecture, .. }) = self.hosts.iter().find(|node| node.architecture != own) {
            return Err(format!("the client for pods is built for {own}, and the node {name} is {architecture}"));
        }

        let archive = program::archive().map_err(|error| format!("pack the client for pods: {error:#}"))?;
        let parts = manifests::program_parts(&archive);
        for part in &parts {
            self.create("configmaps", part).await?;
        }
        Ok(parts.len())
    }

    /// Returns the routes that begin in pods. `web` is the address of the web server's Service.
    async fn deploy_clients(&self, template: &Template<'_>, web: String) -> Result<Routes, String> {
        let to_web = Route::Inside { address: web, period: self.options.period(self.hosts.len()) };
        let mut routes = Routes::new();
        for path in [CLUSTER_IP, DNS] {
            routes.insert(path, self.check_wanted(path).map(|()| to_web.clone()));
        }
        for path in SINGLE_PODS {
            routes.insert(path, self.deploy_single_pod(template, path).await);
        }

        let mut arguments = vec![micros(self.options.request_timeout).to_string()];
        for (path, route) in &routes {
            if let Ok(Route::Inside { address, period }) = route {
                arguments.push(format!("'{path},{period},{address}'"));
            }
        }
        self.create("daemonsets", &template.clients(&arguments.join(" "))).await?;
        self.wait_for_pods(CLIENT, self.hosts.len()).await?;

        for (path, route) in routes.iter_mut().filter(|(path, route)| SINGLE_PODS.contains(*path) && route.is_ok()) {
            if let Err(reason) = self.wait_for_pods(path, 1).await {
                *route = Err(reason);
            }
        }
        Ok(routes)
    }

    async fn deploy_single_pod(&self, template: &Template<'_>, name: &str) -> Result<Route, String> {
        self.check_wanted(name)?;
        if name == SINGLE_REPLICA {
            self.create("deployments", &template.single_replica(name)).await?;
        } else {
            let witness = self.create_service(&manifests::witness_service()).await?;
            let set = template.stateful_set(name, &witness, self.options.storage_class.as_deref());
            self.create("statefulsets", &set).await?;
        }
        let address = self.create_service(&manifests::service(name, name, "ClusterIP")).await?;
        Ok(Route::Inside { address, period: SINGLE_POD_PERIOD })
    }

    async fn node_port(&self) -> Result<Route, String> {
        self.check_wanted(NODE_PORT)?;
        let service = self.create("services", &manifests::service("web-np", WEB, "NodePort")).await?;
        let port = service["spec"]["ports"][0]["nodePort"].as_u64().and_then(|port| u16::try_from(port).ok());
        let port = port.ok_or("the Service got no node port")?;

        let is_ipv6 = text(&service["spec"]["clusterIP"]).contains(':');
        let addresses = self.hosts.iter().flat_map(|node| &node.addresses).filter(|ip| ip.is_ipv6() == is_ipv6);
        Ok(Route::Outside(addresses.map(|ip| SocketAddr::new(*ip, port).to_string()).collect()))
    }

    async fn load_balancer(&self) -> Result<Route, String> {
        self.check_wanted(LOAD_BALANCER)?;
        self.create("services", &manifests::service("web-lb", WEB, "LoadBalancer")).await?;
        let path = format!("{}/web-lb", self.collection("v1", "services"));
        self.wait_for_address("the LoadBalancer Service", &path, BALANCER_PORT).await
    }

    async fn ingress(&self) -> Result<Route, String> {
        self.check_wanted(INGRESS)?;
        self.create("ingresses", &manifests::ingress(&self.host(), self.options.ingress_class.as_deref())).await?;
        if !self.options.ingress_address.is_empty() {
            return Ok(Route::Outside(self.options.ingress_address.iter().map(ToString::to_string).collect()));
        }
        let path = format!("{}/{WEB}", self.collection("networking.k8s.io/v1", "ingresses"));
        self.wait_for_address("the Ingress", &path, 80).await
    }

    async fn wait_for_address(&self, what: &str, path: &str, port: u16) -> Result<Route, String> {
        let address = |entry: &Value| match text(&entry["ip"]).parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) => format!("{}:{port}", text(&entry["hostname"])),
        };
        let read = async || {
            let object = self.api.get(path).await.map_err(|failure| format!("read {what}: {failure}"))?;
            match items(&object["status"]["loadBalancer"]["ingress"]) {
                [] => Err(format!("{what} has no address")),
                entries => Ok(Route::Outside(entries.iter().take(2 * self.hosts.len()).map(address).collect())),
            }
        };
        wait(ADDRESS_TIMEOUT, read).await
    }

    async fn wait_for_pods(&self, app: &str, wanted: usize) -> Result<(), String> {
        let check = async || {
            let ready = self.pods(app).await?.iter().filter(|pod| is_ready(pod)).count();
            if ready >= wanted { Ok(()) } else { Err(format!("{ready} of {wanted} pods of {app} are ready")) }
        };
        wait(START_TIMEOUT, check).await
    }

    /// The pods of a workload that have not ended.
    async fn pods(&self, app: &str) -> Result<Vec<Value>, String> {
        let list = self.api.get(&format!("{}?labelSelector=app%3D{app}", self.collection("v1", "pods"))).await;
        let mut pods = items(&list.map_err(|failure| format!("list the pods of {app}: {failure}"))?["items"]).to_vec();
        pods.retain(|pod| pod["status"]["phase"] != "Failed" && pod["status"]["phase"] != "Succeeded");
        Ok(pods)
    }

    /// Returns the cluster IP with the port.
    async fn create_service(&self, service: &Value) -> Result<String, String> {
        let created = self.create("services", service).await?;
        let ip = text(&created["spec"]["clusterIP"]).parse().map_err(|_| "a Service got no cluster IP")?;
        Ok(SocketAddr::new(ip, PORT).to_string())
    }

    async fn create(&self, resource: &str, object: &Value) -> Result<Value, String> {
        let created = self.api.create(&self.collection(&text(&object["apiVersion"]), resource), object).await;
        created.map_err(|failure| format!("create {resource}/{}: {failure}", text(&object["metadata"]["name"])))
    }

    fn check_wanted(&self, path: &str) -> Result<(), String> {
        let is_wanted =
            if SINGLE_PODS.contains(&path) { !self.options.no_single_pods } else { self.options.measures(path) };
        if is_wanted { Ok(()) } else { Err("it is not selected".to_owned()) }
    }

    fn collection(&self, version: &str, resource: &str) -> String {
        let root = if version == "v1" { "api" } else { "apis" };
        format!("/{root}/{version}/namespaces/{}/{resource}", self.namespace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn web_server_needs_no_permission_for_daemon_sets() {
        let api = Api::fake(Duration::ZERO, |path| {
            let code = if path.contains("/deployments") { 200 } else { 403 };
            (code, json!({"status": {"availableReplicas": 1}}).to_string())
        });
        let (hosts, options) = ([Node::default()], Options::default());
        let application = Application { api: &api, namespace: "n", hosts: &hosts, options: &options };
        let template = Template { image: "busybox", hosts: &hosts, parts: 0 };
        assert_eq!(application.deploy_web(&template).await, Ok(()));
    }
}
