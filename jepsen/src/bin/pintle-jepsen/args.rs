//! The flags of a run and of a drill, and the command line that repeats one.

use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use pintle_harness::conditions::Conditions;
use pintle_jepsen::drill::Options;
use pintle_jepsen::evaluation::{Expectations, duration};
use pintle_jepsen::shell::quoted;

/// Flags that mean nothing to a drill.
const STORE_ONLY: [&str; 13] = [
    "nodes",
    "previous",
    "time",
    "members",
    "rate",
    "value_bytes",
    "heartbeat_interval",
    "election_timeout",
    "cluster",
    "endpoints",
    "beside",
    "expect",
    "own",
];

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("external").args(["endpoints", "kubeconfig"]))]
pub struct RunArgs {
    /// How long to inject faults: 90s, 2m, 1h
    #[arg(long, default_value = "3m", value_parser = duration)]
    pub time: Duration,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub members: u8,
    /// Requests per second, over all clients
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub rate: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub value_bytes: u32,
    /// Comma-separated fault names (`pintle-jepsen faults` lists them); by default most that are possible, with `all`
    /// every one. Two at once: `storm+kill-leader`; any two: `pairs`
    #[arg(long, value_delimiter = ',')]
    pub faults: Vec<String>,
    /// Conditions that hold for the whole run, any of: sync=100ms,rtt=60ms,jitter=10ms,loss=1%,lookup=1s,cpu=5%
    #[arg(long, conflicts_with_all = ["cluster", "endpoints", "kubeconfig"])]
    pub conditions: Option<Conditions>,
    /// Seed of an earlier run, to repeat its requests and faults
    #[arg(long)]
    pub seed: Option<u64>,
    /// As etcd's flag, in milliseconds
    #[arg(long, default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// As etcd's flag, in milliseconds
    #[arg(long, default_value_t = 1000)]
    pub election_timeout: u64,
    /// Start a whole cluster with this many nodes and real containers, whose servers are the members; needs root
    #[arg(long, value_parser = clap::value_parser!(u8).range(2..=20))]
    #[arg(conflicts_with_all = ["cluster", "endpoints", "beside", "heartbeat_interval", "election_timeout"])]
    pub nodes: Option<u8>,
    /// Start the members with this earlier pintle binary, and upgrade them as the first fault
    #[arg(long, value_name = "PINTLE", conflicts_with_all = ["cluster", "endpoints", "beside"])]
    pub previous: Option<PathBuf>,
    /// Test the store and the Kubernetes API of the local cluster with this name, instead of starting members
    #[arg(long, value_name = "NAME", conflicts_with_all = ["members", "beside", "endpoints"])]
    pub cluster: Option<String>,
    /// Test running members at these comma-separated host:port addresses, instead of starting members
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["members", "beside"])]
    pub endpoints: Vec<String>,
    /// Shell command that stops one of --endpoints or --servers, or sends it $SIGNAL; $MEMBER is its number from 0 on,
    /// $ENDPOINT its address
    #[arg(long, visible_alias = "stop", requires = "external", requires = "start")]
    pub kill: Option<String>,
    /// Shell command that starts it again
    #[arg(long, requires = "external", requires = "kill")]
    pub start: Option<String>,
    /// CA certificate that signed the certificates of --endpoints
    #[arg(long, requires = "endpoints")]
    pub cacert: Option<PathBuf>,
    /// Client certificate for --endpoints
    #[arg(long, requires = "key", requires = "cacert")]
    pub cert: Option<PathBuf>,
    /// Key of the certificate
    #[arg(long, requires = "cert")]
    pub key: Option<PathBuf>,
    /// User with the role root for --endpoints, as NAME or NAME:PASSWORD; by default $ETCDCTL_USER
    #[arg(long, requires = "endpoints")]
    pub user: Option<String>,
    /// Password of that user; by default $ETCDCTL_PASSWORD
    #[arg(long, requires = "endpoints")]
    pub password: Option<String>,
    /// Also inject the same faults into this etcd binary, and put both into one report
    #[arg(long, value_name = "ETCD")]
    pub beside: Option<PathBuf>,
    /// Limits that the run must meet: gap=1s,lost=0
    #[arg(long, default_value = "")]
    pub expect: Expectations,
    /// Directory for history, logs and report; by default a new one in the current directory
    #[arg(long)]
    pub out: Option<PathBuf>,
    /// Your own client command, run repeatedly; it finds the members in ETCDCTL_ENDPOINTS
    #[arg(last = true, value_name = "COMMAND")]
    pub own: Vec<String>,
    #[command(flatten)]
    pub drill: DrillArgs,
}

#[derive(clap::Args)]
#[command(next_help_heading = "Drill on an installed cluster")]
pub struct DrillArgs {
    /// Test the failover of the Kubernetes cluster in this file, with --unit or with your own commands
    #[arg(long, value_name = "FILE", requires = "servers", conflicts_with_all = STORE_ONLY)]
    pub kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig; by default the current one
    #[arg(long, value_name = "NAME", requires = "kubeconfig")]
    pub context: Option<String>,
    /// The API addresses of all its servers, as comma-separated host:port
    #[arg(long, value_delimiter = ',', requires = "kubeconfig")]
    pub servers: Vec<String>,
    /// The servers' systemd unit, such as pintle-server or k3s. Their faults are then injected through ssh, as are
    /// isolate-machine, reboot-machine, break-link and stop-all-servers if --faults names them
    #[arg(long, requires = "kubeconfig", conflicts_with_all = ["kill", "cut"])]
    pub unit: Option<String>,
    /// The ssh command for --unit, with its options. Its user must be root, or have sudo without a password
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = "ssh -o BatchMode=yes -o ConnectTimeout=10",
        requires = "unit"
    )]
    pub ssh: String,
    /// Shell command that cuts a server off from the others; it gets $MEMBER and $ENDPOINT
    #[arg(long, requires = "kubeconfig", requires = "heal")]
    pub cut: Option<String>,
    /// Shell command that connects it again
    #[arg(long, requires = "cut")]
    pub heal: Option<String>,
    /// How often each fault hits each server or machine
    #[arg(long, default_value_t = 1, requires = "kubeconfig", value_parser = clap::value_parser!(u32).range(1..=30))]
    pub rounds: u32,
    /// BusyBox image of the drill's pods
    #[arg(long, default_value = "busybox:stable", requires = "kubeconfig")]
    pub image: String,
    /// Run no pods, and measure only the control plane and --url
    #[arg(long, requires = "kubeconfig", conflicts_with = "image")]
    pub no_service_traffic: bool,
    /// Start without asking
    #[arg(long, short, requires = "kubeconfig")]
    pub yes: bool,
    #[command(flatten)]
    pub options: Options,
}

impl RunArgs {
    /// The command that repeats this run. It goes into reports, so it has the `user` but never a password.
    pub fn again(&self, seed: u64, pintle: Option<&PathBuf>, user: Option<&str>) -> String {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let list = |items: &[String]| Some(items.join(",")).filter(|list| !list.is_empty());
        let (drill, mut line) = (&self.drill, CommandLine(vec!["pintle-jepsen".to_owned()]));
        line.flag("seed", Some(seed)).flag("pintle", pintle.map(|path| path.display()));
        if drill.kubeconfig.is_some() {
            line.flag("kubeconfig", path(&drill.kubeconfig)).flag("context", drill.context.as_ref());
            line.flag("servers", list(&drill.servers)).flag("rounds", Some(drill.rounds));
            line.flag("unit", drill.unit.as_ref()).flag("ssh", drill.unit.as_ref().map(|_| &drill.ssh));
            line.flag("cut", drill.cut.as_ref()).flag("heal", drill.heal.as_ref());
            line.flag("image", (!drill.no_service_traffic).then_some(&drill.image));
            line.0.extend(drill.no_service_traffic.then(|| "--no-service-traffic".to_owned()));
            line.0.extend(drill.options.flags());
        } else {
            line.flag("time", Some(format!("{}s", self.time.as_secs_f64())));
            line.flag("rate", Some(self.rate)).flag("value-bytes", Some(self.value_bytes));
            line.flag("expect", Some(self.expect.to_string()).filter(|limits| !limits.is_empty()));
        }
        if drill.kubeconfig.is_none() && self.cluster.is_none() && self.endpoints.is_empty() {
            line.flag("members", Some(self.members)).flag("nodes", self.nodes).flag("conditions", self.conditions);
            line.flag("heartbeat-interval", self.nodes.is_none().then_some(self.heartbeat_interval));
            line.flag("election-timeout", self.nodes.is_none().then_some(self.election_timeout));
            line.flag("beside", path(&self.beside)).flag("previous", path(&self.previous));
        }
        line.flag("cluster", self.cluster.as_ref()).flag("endpoints", list(&self.endpoints)).flag("user", user);
        line.flag("cacert", path(&self.cacert)).flag("cert", path(&self.cert)).flag("key", path(&self.key));
        line.flag("kill", self.kill.as_ref()).flag("start", self.start.as_ref()).flag("faults", list(&self.faults));
        if !self.own.is_empty() {
            line.0.push("--".to_owned());
            line.0.extend(self.own.iter().map(|word| quoted(word)));
        }
        line.0.join(" ")
    }
}

struct CommandLine(Vec<String>);

impl CommandLine {
    fn flag(&mut self, name: &str, value: Option<impl Display>) -> &mut Self {
        self.0.extend(value.map(|value| format!("--{name} {}", quoted(&value.to_string()))));
        self
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::Cli;

    /// Parses a line as a shell and the program would, and returns the line that repeats it.
    fn again(line: &str) -> String {
        let words = std::process::Command::new("sh").args(["-c", &format!("printf '%s\\n' {line}")]).output();
        let words = String::from_utf8(words.expect("sh").stdout).expect("text");
        let cli = Cli::try_parse_from(words.lines()).unwrap_or_else(|error| panic!("{line}: {error}"));
        cli.run.again(7, cli.pintle.as_ref(), cli.run.user.as_deref().and_then(|user| user.split(':').next()))
    }

    #[test]
    fn flags_and_plans_have_the_same_defaults() {
        assert_eq!(Cli::parse_from(["pintle-jepsen"]).run.drill.options, super::Options::default());
    }

    #[test]
    fn the_line_in_a_report_repeats_the_run() {
        for flags in [
            &["--beside /bin/etcd", "--members 5", "--expect 'gap=1.5s,lost=2'", "-- etcdctl put 'a b' c"][..],
            &["--endpoints a:1,b:1", "--kill 'ssh ${ENDPOINT%:*} stop'", "--start go", "--cacert ca", "--user root"],
            &["--kubeconfig k", "--servers a:1", "--unit k3s", "--ssh 'ssh -l admin'"],
            &["--nodes 2", "--previous /bin/old", "--faults all", "--conditions 'sync=30ms,cpu=5%'"],
            &["--cluster one", "--pintle /bin/pintle", "--faults storm+kill-leader"],
            &["--kubeconfig k", "--servers a:1", "--cut 'c $MEMBER'", "--heal h", "--rounds 3", "--no-service-traffic"],
            &["--kubeconfig k", "--servers a:1", "--power-off 'off $NODE'", "--power-on on", "--max-hold 400s"],
            &["--kubeconfig k", "--servers a:1", "--custom-fault a 1m 'b c' ''", "--custom-fault d 5s e f"],
            &["--kubeconfig k", "--servers a:1", "--url https://a/b", "--paths dns,ingress", "--no-single-pods"],
        ] {
            let line = again(&format!("pintle-jepsen {}", flags.join(" ")));
            assert!(flags.iter().all(|flag| line.contains(flag)), "{line}");
            assert_eq!(again(&line), line);
        }
        assert!(!again("pintle-jepsen --endpoints a:1 --user root:secret --password secret").contains("secret"));
    }
}
