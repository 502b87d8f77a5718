//! `pintle node-network`: provides pintle's pod network on a node that a kubelet runs, with the kubelet's credentials.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::Api;
use kube::config::{Config, KubeConfigOptions};
use pintle_api::family::{self, Family};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_client::{Connection, addresses, remote};
use pintle_common::{kube_access, pki, signals, yaml};
use pintle_node::{NodeOptions, RuntimeChoice, join};
use rustls_pki_types::CertificateDer;

use crate::agent::Tunnel;

/// Pause before the Node is read again, while the kubelet is registering it or no server responds.
const RETRY: Duration = Duration::from_secs(2);
/// How often the kubelet's certificate is read again. The kubelet renews it weeks before it expires.
const CERTIFICATE_CHECK: Duration = Duration::from_secs(60);
const STOP: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct NodeNetworkArgs {
    /// The kubelet's kubeconfig
    #[arg(long, value_name = "FILE", default_value = "/etc/kubernetes/kubelet.conf")]
    kubeconfig: PathBuf,
    /// The network of the pods; default: `podSubnet` in the ConfigMap kubeadm-config
    #[arg(long, value_name = "CIDR")]
    cluster_cidr: Option<String>,
    /// Directory in which the runtime looks for CNI configuration
    #[arg(long, value_name = "DIRECTORY", default_value = "/etc/cni/net.d")]
    cni_conf_dir: PathBuf,
    /// Directory for the records of pod addresses
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/pintle-agent")]
    data_dir: PathBuf,
    /// When pod traffic between two nodes goes through a tunnel; use the agents' setting
    #[arg(long, value_enum, default_value_t = Tunnel::Auto)]
    tunnel: Tunnel,
}

/// What the kubelet's kubeconfig holds at one time.
struct Credentials {
    server: String,
    tls: Arc<rustls::ClientConfig>,
    certificate: CertificateDer<'static>,
}

impl Credentials {
    async fn read(path: &Path) -> Result<Self> {
        let kubeconfig = kube_access::read(&[path.to_owned()]).context("has this machine run `kubeadm join`?")?;
        let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        let mut tls = kube_access::tls(&config)?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let certificate = tls.client_auth_cert_resolver.resolve(&[], &[]).and_then(|key| key.cert.first().cloned());
        let certificate = certificate.context("the kubeconfig has no client certificate")?;
        let url = &config.cluster_url;
        let server = format!("{}:{}", url.host().unwrap_or_default(), url.port_u16().unwrap_or(443));
        Ok(Self { server, tls: Arc::new(tls), certificate })
    }

    fn node(&self) -> Result<String> {
        let user = pki::common_name(&self.certificate).unwrap_or_default();
        let node = user.strip_prefix("system:node:").map(str::to_owned);
        node.with_context(|| {
            format!("the kubeconfig is that of {user:?}, not a kubelet's; name that with --kubeconfig")
        })
    }
}

/// Runs until a stop signal arrives. The network stays up.
pub(crate) async fn run(args: NodeNetworkArgs) -> Result<()> {
    args.cluster_cidr.as_deref().map(check_cidr).transpose()?;
    let (credentials, group) = (Credentials::read(&args.kubeconfig).await?, Group::new("node-network"));
    let (name, servers) = (credentials.node()?, vec![credentials.server.clone()]);
    signals::stop_after(&group, async {})?;
    let connection = remote::Options::new(join::endpoints(&servers)?, Arc::clone(&credentials.tls));
    let connection = Connection::start(connection, &group)?;
    group.spawn_until_stopped("certificate", renew(args.kubeconfig.clone(), credentials, connection.clone()));
    let provide = async {
        let options = loop {
            match options(&args, &name, &connection.kube_client()).await {
                Ok(options) => break options,
                Err(error) => tracing::warn!(error = format!("{error:#}"), "pod network not set up, will retry"),
            }
            clock::sleep(RETRY).await;
        };
        pintle_node::run_beside_kubelet(NodeOptions { servers, ..options }, connection.clone(), &group).await
    };
    group.token().run_until_cancelled(provide).await.transpose()?;
    if let Some(panic) = group.panicked() {
        bail!("node-network ends: {panic}");
    }
    group.stop(STOP).await.context("stop")
}

async fn options(args: &NodeNetworkArgs, name: &str, client: &kube::Client) -> Result<NodeOptions> {
    let node = Api::<Node>::all(client.clone()).get(name).await.context("read this machine's Node")?;
    if !pintle_client::nodes::has_kubelet(&node) {
        bail!("no kubelet runs node {name}; an agent provides the pod network itself");
    }
    let address = addresses::primary(&node).context("the Node has no InternalIP")?;
    // The runtime is the kubelet's, and is never called.
    let mut options =
        NodeOptions::new(name, args.data_dir.clone(), address, RuntimeChoice::Cri { socket: PathBuf::new() });
    options.network.cluster_cidr = match &args.cluster_cidr {
        Some(cidr) => cidr.clone(),
        None => pod_subnet(client).await.context("find the pod network; give it with --cluster-cidr")?,
    };
    let family = Family::primary(&options.network.cluster_cidr);
    if family != Family::of(address) {
        bail!("the pod network is {family}, and this Node's address is {address}; change the kubelet's --node-ip");
    }
    if family::parts(&options.network.cluster_cidr).count() > 1 {
        let second = addresses::of_node(&node, "InternalIP", Family::V6);
        options.node_ipv6 =
            Some(second.context("the cluster is dual-stack; add an IPv6 address to the kubelet's --node-ip")?);
    }
    options.network.cni_conf_dir.clone_from(&args.cni_conf_dir);
    options.network.always_tunnel = args.tunnel == Tunnel::Always;
    Ok(options)
}

async fn pod_subnet(client: &kube::Client) -> Result<String> {
    let stored = Api::<ConfigMap>::namespaced(client.clone(), "kube-system").get("kubeadm-config").await?;
    let text = stored.data.unwrap_or_default().remove("ClusterConfiguration").unwrap_or_default();
    let configuration = yaml::document(&text)?;
    let subnet = configuration["networking"]["podSubnet"].as_str().context("kubeadm-config has no podSubnet")?;
    check_cidr(subnet).map(|()| subnet.to_owned())
}

fn check_cidr(cidr: &str) -> Result<()> {
    if family::parts(cidr).next().is_none() || family::parts(cidr).any(|part| part.parse::<ipnet::IpNet>().is_err()) {
        bail!(
            "the pod network is {cidr:?}; write a network such as 10.244.0.0/16, and for dual stack an IPv6 one after a comma"
        );
    }
    Ok(())
}

/// Switches to the kubelet's new certificate after each renewal.
async fn renew(kubeconfig: PathBuf, mut current: Credentials, connection: Connection) {
    loop {
        clock::sleep(CERTIFICATE_CHECK).await;
        match Credentials::read(&kubeconfig).await {
            Ok(read) if read.certificate == current.certificate => (),
            Ok(read) => {
                connection.set_tls(Arc::clone(&read.tls)).await;
                current = read;
            }
            Err(error) => tracing::warn!(error = format!("{error:#}"), "cannot read the kubelet's credentials"),
        }
    }
}
