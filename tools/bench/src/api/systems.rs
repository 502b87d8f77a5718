//! The two control planes under comparison: a pintle server, which includes scheduler, controllers and store; and
//! kube-apiserver with kube-controller-manager and etcd. Both use TLS and the same administrator certificate, and
//! neither audits or encrypts. A third system, pintle as a new cluster has it, does both.
//!
//! Dropping a [`ControlPlane`] removes its processes and data. Only processes started here are killed, by pid.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_base::{clock, ports};
use pintle_common::config::{DEFAULT_CLUSTER_CIDR, MemberConfig};
use pintle_common::kubeconfig_file::{self, Access};
use pintle_common::pki::{Authority, Leaf, Subject, write_private};
use pintle_local::settings;
use pintle_local::templates::{ServerSettings, Templates};
use rcgen::KeyPair;

use super::load::{Address, ApiRequest, Client};
use crate::directory::Directory;
use crate::usage;

/// The startup timeout. A system with many objects reads them before it serves.
const READY: Duration = Duration::from_secs(120);
/// A process that was asked to end is killed after this time.
const STOP: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);
/// The Service CIDR of both systems.
const SERVICES: &str = "10.96.0.0/16";

#[derive(Clone, Debug)]
pub enum System {
    /// This binary, without an audit log and encryption at rest.
    Pintle(Templates),
    /// This binary, with the defaults of a new cluster.
    Defaults(Templates),
    /// The directory with kube-apiserver and kube-controller-manager, and an etcd.
    Upstream { programs: PathBuf, etcd: PathBuf },
}

impl System {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Pintle(_) => "pintle",
            Self::Defaults(_) => "defaults",
            Self::Upstream { .. } => "upstream",
        }
    }

    /// Returns the version that the API server reports.
    pub fn version(&self) -> Result<String> {
        let Self::Upstream { programs, .. } = self else { return Ok(pintle_base::build::version().to_owned()) };
        let program = programs.join("kube-apiserver");
        let output = Command::new(&program).arg("--version").output().with_context(|| {
            format!("run {}; --against names the directory of the binaries to compare with", program.display())
        })?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Starts it with its data below `root`, and waits until it serves and its controllers work.
    pub async fn start(&self, root: &Path) -> Result<ControlPlane> {
        let directory = Directory::new(root.join(self.name()))?;
        let has_defaults = matches!(self, Self::Defaults(_));
        let create = if has_defaults { Authority::load_or_create_encrypting } else { Authority::load_or_create };
        let authority = create(&directory.0.join("pki"), "bench")?;
        let subject = |name, organizations| Subject { common_name: name, organizations, names: &[] };
        let admin = authority.issue(&subject("bench", &["system:masters"]))?;
        let port = ports::several(4).context("no free ports")?;
        let address = |at: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, port[at]));
        let programs = match self {
            Self::Pintle(templates) | Self::Defaults(templates) => {
                vec![pintle(&directory.0, *templates, has_defaults, [address(0), address(1), address(2)])?]
            }
            Self::Upstream { programs, etcd } => {
                upstream(&directory.0, programs, etcd, &authority, &admin, [address(0), address(1), address(2)])?
            }
        };
        let address = Address { api: address(0), tls: authority.client_config(&admin, &["h2"])? };
        let mut plane = ControlPlane { programs, address, _directory: directory };
        plane.serve().await?;
        Ok(plane)
    }
}

fn pintle(
    directory: &Path,
    templates: Templates,
    audits: bool,
    [api, client, peer]: [SocketAddr; 3],
) -> Result<Program> {
    let member = MemberConfig {
        name: "s1".into(),
        id: 1,
        api: api.to_string(),
        client: client.to_string(),
        peer: peer.to_string(),
        witness: false,
    };
    let mut config = (templates.server)(ServerSettings {
        name: member.name.clone(),
        data_dir: directory.join("data"),
        pki_dir: directory.join("pki"),
        listen_api: api,
        listen_client: client,
        listen_peer: peer,
        members: vec![member],
        service_cidr: SERVICES.into(),
        cluster_cidr: DEFAULT_CLUSTER_CIDR.into(),
        tls_names: Vec::new(),
        load_balancer_pool: Vec::new(),
        join: false,
    })?;
    config["default-audit"] = audits.into();
    let path = directory.join("config.yaml");
    settings::update(&path, &config, settings::OF_SERVER)?;
    let program = std::env::current_exe().context("find this binary")?;
    Program::new(directory, "server", &program, vec!["server".into(), format!("--config={}", path.display())])
}

fn upstream(
    directory: &Path,
    programs: &Path,
    etcd: &Path,
    authority: &Authority,
    admin: &Leaf,
    [api, client, peer]: [SocketAddr; 3],
) -> Result<Vec<Program>> {
    let file = |name: &str| directory.join(name).display().to_string();
    let names = ["127.0.0.1".to_owned(), "kubernetes.default.svc".to_owned()];
    let serving = authority.issue(&Subject { common_name: "kube-apiserver", organizations: &[], names: &names })?;
    write_private(&directory.join("serving.crt"), &serving.certificate)?;
    write_private(&directory.join("serving.key"), &serving.key)?;
    let signs = KeyPair::from_pem(&authority.service_account_key).context("read sa.key")?;
    write_private(&directory.join("sa.pub"), &signs.public_key_pem())?;
    let server = format!("https://{api}");
    let access = Access { context: "bench", server: &server, authority: &authority.certificate, leaf: admin };
    kubeconfig_file::write(&directory.join("kubeconfig"), &access.document())?;

    let (client, peer) = (format!("http://{client}"), format!("http://{peer}"));
    let of_etcd = vec![
        "--name=m0".into(),
        format!("--data-dir={}", file("data")),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=m0={peer}"),
        "--quota-backend-bytes=8589934592".into(),
        "--log-level=warn".into(),
    ];
    let of_api = vec![
        format!("--etcd-servers={client}"),
        "--bind-address=127.0.0.1".into(),
        // Without it, kube-apiserver needs a default route.
        "--advertise-address=127.0.0.1".into(),
        format!("--secure-port={}", api.port()),
        // Endpoints cannot have a loopback address.
        "--endpoint-reconciler-type=none".into(),
        format!("--cert-dir={}", file("certificates")),
        format!("--tls-cert-file={}", file("serving.crt")),
        format!("--tls-private-key-file={}", file("serving.key")),
        format!("--client-ca-file={}", file("pki/ca.crt")),
        "--service-account-issuer=https://kubernetes.default.svc".into(),
        format!("--service-account-key-file={}", file("sa.pub")),
        format!("--service-account-signing-key-file={}", file("pki/sa.key")),
        format!("--service-cluster-ip-range={SERVICES}"),
        "--authorization-mode=Node,RBAC".into(),
    ];
    let of_controllers = vec![
        format!("--kubeconfig={}", file("kubeconfig")),
        format!("--service-account-private-key-file={}", file("pki/sa.key")),
        format!("--root-ca-file={}", file("pki/ca.crt")),
        "--use-service-account-credentials".into(),
        "--leader-elect=false".into(),
        "--secure-port=0".into(),
    ];
    Ok(vec![
        Program::new(directory, "etcd", etcd, of_etcd)?,
        Program::new(directory, "kube-apiserver", &programs.join("kube-apiserver"), of_api)?,
        Program::new(directory, "kube-controller-manager", &programs.join("kube-controller-manager"), of_controllers)?,
    ])
}

/// A process, or how to start it again.
struct Program {
    name: &'static str,
    path: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl Program {
    fn new(directory: &Path, name: &'static str, path: &Path, arguments: Vec<String>) -> Result<Self> {
        let log = directory.join(format!("{name}.log"));
        Ok(Self { name, path: path.to_owned(), arguments, log, child: None })
    }

    fn start(&mut self) -> Result<()> {
        let log = fs::OpenOptions::new().create(true).append(true).open(&self.log).context("create a log")?;
        let mut command = Command::new(&self.path);
        // Keep the user's own environment variables from configuring these processes.
        for (name, _) in std::env::vars_os() {
            let name = name.to_string_lossy();
            if name.starts_with("ETCD") || name.starts_with("PINTLE_") || name == "KUBECONFIG" {
                command.env_remove(&*name);
            }
        }
        let child = command
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("share a log")?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {}", self.path.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Fails with the end of the log if the process has exited.
    fn runs(&mut self) -> Result<()> {
        let Some(ended) = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten()) else { return Ok(()) };
        let log = fs::read(&self.log).unwrap_or_default();
        let tail = String::from_utf8_lossy(&log[log.len().saturating_sub(2000)..]).into_owned();
        bail!("{} ended ({ended}): {tail}", self.name)
    }

    async fn stop(&mut self) -> Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        kill(Pid::from_raw(i32::try_from(child.id())?), Signal::SIGTERM).context("end a process")?;
        let deadline = clock::now() + STOP;
        while child.try_wait().context("wait for a process")?.is_none() {
            if clock::now() > deadline {
                return child.kill().and_then(|()| child.wait()).map(drop).context("kill a process");
            }
            clock::sleep(POLL).await;
        }
        Ok(())
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // It may have ended by itself; what matters is that it is gone.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The combined resource usage of all processes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub cpu_seconds: f64,
    /// The proportional set size (PSS).
    pub memory_mb: f64,
}

/// The processes of one system.
pub struct ControlPlane {
    programs: Vec<Program>,
    pub address: Address,
    /// Removed after the processes are gone.
    _directory: Directory,
}

impl ControlPlane {
    async fn serve(&mut self) -> Result<()> {
        for at in 0..self.programs.len() {
            self.programs[at].start()?;
            // The controller manager needs a ready API server.
            if self.programs[at].name != "etcd" {
                self.wait("/readyz").await?;
            }
        }
        self.wait("/api/v1/namespaces/default/serviceaccounts/default").await
    }

    /// Waits until `GET path` succeeds.
    pub async fn wait(&mut self, path: &str) -> Result<()> {
        let deadline = clock::now() + READY;
        loop {
            self.programs.iter_mut().filter(|program| program.child.is_some()).try_for_each(Program::runs)?;
            let there = async {
                let (status, _) = Client::connect(&self.address).await?.send(ApiRequest::get(path)).await?;
                anyhow::Ok(status == 200)
            };
            if there.await.unwrap_or(false) {
                return Ok(());
            }
            if clock::now() > deadline {
                bail!("no {path} within {} s", READY.as_secs());
            }
            clock::sleep(POLL).await;
        }
    }

    /// Restarts all processes with their data, and returns the time until `GET path` succeeds.
    pub async fn restart(&mut self, path: &str) -> Result<Duration> {
        for program in self.programs.iter_mut().rev() {
            program.stop().await?;
        }
        let began = clock::now();
        for program in &mut self.programs {
            program.start()?;
            if program.name == "kube-apiserver" {
                break;
            }
        }
        self.wait(path).await?;
        let took = began.elapsed();
        for program in self.programs.iter_mut().filter(|program| program.child.is_none()) {
            program.start()?;
        }
        Ok(took)
    }

    pub fn usage(&self) -> Usage {
        let mut sum = Usage::default();
        let pids = self.programs.iter().filter_map(|program| i32::try_from(program.child.as_ref()?.id()).ok());
        for pid in pids.flat_map(|pid| [Some(pid), usage::collector_of(pid)]).flatten() {
            sum.cpu_seconds += usage::seconds(pid);
            #[allow(clippy::cast_precision_loss)] // far below 2^52
            let bytes = usage::share_of_memory(pid).unwrap_or_default().0 as f64;
            sum.memory_mb += bytes / 1e6;
        }
        sum
    }
}
