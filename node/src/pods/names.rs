//! A pod's host name, resolv.conf and /etc/hosts. No I/O.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{HostAlias, Pod};
use pintle_proto::cri_v1 as api;
use tokio::sync::watch;

/// What C libraries accept in a resolv.conf, as in Kubernetes' validation.
const MAX_SERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_LINE: usize = 2048;
const MAX_DOMAIN: usize = 253;

/// The kernel's maximum host name length.
const KERNEL_NAME: usize = 64;
/// First line of a pod's /etc/hosts. Tools use it to recognise that the file is not the image's own.
const MANAGED: &str = "# Kubernetes-managed hosts file.\n";
const MANAGED_ON_HOST: &str = "# Kubernetes-managed hosts file (host network).\n";

/// How pods of this node resolve names.
#[derive(Clone, Debug, Default)]
pub struct DnsSettings {
    pub cluster_ip: String,
    pub domain: String,
    /// The machine's own resolvers and search domains.
    pub host: HostResolver,
}

/// The parts of a resolv.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostResolver {
    pub servers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
}

impl HostResolver {
    /// Parses a resolv.conf, and skips unknown lines.
    pub fn parse(text: &str) -> Self {
        let mut found = Self::default();
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("nameserver") => found.servers.extend(words.next().map(str::to_owned)),
                // systemd-resolved writes `search .`, with which some versions of musl resolve nothing.
                Some("search" | "domain") => {
                    let domains = words.map(|domain| domain.trim_end_matches('.')).filter(|domain| !domain.is_empty());
                    found.searches = domains.map(str::to_owned).collect();
                }
                Some("options") => words.for_each(|option| set_option(&mut found.options, option.to_owned())),
                _ => (),
            }
        }
        found
    }

    /// True if it names only resolvers on the machine's loopback, as systemd-resolved writes it: no pod reaches them.
    pub fn is_stub(&self) -> bool {
        let loopback = |server: &String| server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        !self.servers.is_empty() && self.servers.iter().all(loopback)
    }
}

/// Adds an option, in place of an earlier one of the same name.
fn set_option(options: &mut Vec<String>, option: String) {
    options.retain(|old| old.split(':').next() != option.split(':').next());
    options.push(option);
}

/// The host's resolver configuration, which changes while the agent runs.
#[derive(Default)]
pub(crate) struct HostDns {
    /// Replaces [`DnsSettings::host`].
    pub(crate) current: Option<watch::Receiver<HostResolver>>,
    /// The address at which the agent forwards queries to the host's current resolvers.
    pub(crate) forwarder: Option<IpAddr>,
}

impl HostDns {
    /// Returns the resolv.conf of a new sandbox, and the messages of its `DNSConfigForming` Events.
    pub(crate) fn pod_config(&self, pod: &Pod, settings: &DnsSettings) -> (api::DnsConfig, Vec<String>) {
        let mut settings = settings.clone();
        if let Some(current) = &self.current {
            settings.host = current.borrow().clone();
        }

        let forwarder = match source(pod, &settings) {
            Source::Host => self.forwarder.map(|address| address.to_string()),
            Source::Cluster | Source::None => None,
        };
        if let Some(forwarder) = &forwarder
            && !has_host_network(pod)
        {
            for server in settings.host.servers.iter_mut().filter(|server| !is_reachable_from_pods(server)) {
                server.clone_from(forwarder);
            }
        }

        let mut config = dns(pod, &settings);
        let warnings = fit_limits(&mut config);
        // The file is written once. With this fallback, the pod outlives a change of the host's resolvers.
        if let Some(forwarder) = forwarder
            && config.servers.len() < MAX_SERVERS
            && !config.servers.contains(&forwarder)
        {
            config.servers.push(forwarder);
        }
        (config, warnings)
    }
}

/// Also false for an address with a zone, which names an interface of the host.
fn is_reachable_from_pods(server: &str) -> bool {
    server.parse::<IpAddr>().is_ok_and(|address| !address.is_loopback() && !address.is_unspecified())
}

/// Removes duplicates and what exceeds the limits. Returns the kubelet's warnings for the latter.
fn fit_limits(config: &mut api::DnsConfig) -> Vec<String> {
    for list in [&mut config.servers, &mut config.searches] {
        let mut seen = std::collections::BTreeSet::new();
        list.retain(|item| seen.insert(item.clone()));
    }

    let mut warnings = Vec::new();
    if config.servers.len() > MAX_SERVERS {
        config.servers.truncate(MAX_SERVERS);
        warnings.push(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            config.servers.join(" ")
        ));
    }

    let wanted = config.searches.len();
    config.searches.retain(|domain| domain.len() <= MAX_DOMAIN);
    config.searches.truncate(MAX_SEARCHES);
    while config.searches.join(" ").len() > MAX_SEARCH_LINE {
        config.searches.pop();
    }
    if config.searches.len() < wanted {
        warnings.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            config.searches.join(" ")
        ));
    }
    warnings
}

/// The name a pod's processes see, at most 63 bytes.
pub fn hostname(pod: &Pod) -> String {
    let spec = pod.spec.as_ref();
    let given = |name: Option<&String>| name.filter(|name| !name.is_empty()).cloned();
    let chosen = given(spec.and_then(|spec| spec.hostname_override.as_ref()))
        .or_else(|| given(spec.and_then(|spec| spec.hostname.as_ref())));
    let mut name = chosen.unwrap_or_else(|| pod.metadata.name.clone().unwrap_or_default());
    name.truncate((0..=63).rev().find(|end| name.is_char_boundary(*end)).unwrap_or(0));
    name.trim_end_matches(['-', '.']).to_owned()
}

/// `hostname.subdomain.namespace.svc.domain`, for pods that have a subdomain.
pub fn fqdn(pod: &Pod, domain: &str) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    if spec.hostname_override.is_some() {
        return None;
    }
    let subdomain = spec.subdomain.as_deref().filter(|name| !name.is_empty())?;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    Some(format!("{}.{subdomain}.{namespace}.svc.{domain}", hostname(pod)))
}

/// Returns the kernel host name: the FQDN if `setHostnameAsFQDN` is set.
///
/// # Errors
/// A message for users if that is too long for the kernel.
pub fn kernel_name(pod: &Pod, domain: &str) -> Result<String, String> {
    let wanted = pod.spec.as_ref().and_then(|spec| spec.set_hostname_as_fqdn) == Some(true);
    match fqdn(pod, domain).filter(|_| wanted) {
        Some(full) if full.len() > KERNEL_NAME => Err(format!(
            "failed to construct FQDN from pod hostname and cluster domain, FQDN {full} is too long \
             ({KERNEL_NAME} characters is the max, {} characters requested)",
            full.len()
        )),
        Some(full) => Ok(full),
        None => Ok(hostname(pod)),
    }
}

/// The configuration to which a pod's `dnsConfig` is added.
enum Source {
    None,
    Host,
    Cluster,
}

fn source(pod: &Pod, settings: &DnsSettings) -> Source {
    match pod.spec.as_ref().and_then(|spec| spec.dns_policy.as_deref()).unwrap_or("ClusterFirst") {
        "None" => Source::None,
        "Default" => Source::Host,
        "ClusterFirst" if has_host_network(pod) => Source::Host,
        _ if settings.cluster_ip.is_empty() => Source::Host,
        _ => Source::Cluster,
    }
}

pub(super) fn has_host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true)
}

/// The pod's resolv.conf by its policy.
pub fn dns(pod: &Pod, settings: &DnsSettings) -> api::DnsConfig {
    let spec = pod.spec.as_ref();
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    let cluster = || api::DnsConfig {
        servers: vec![settings.cluster_ip.clone()],
        searches: [
            format!("{namespace}.svc.{}", settings.domain),
            format!("svc.{}", settings.domain),
            settings.domain.clone(),
        ]
        .into_iter()
        .chain(settings.host.searches.clone())
        .collect(),
        options: vec!["ndots:5".to_owned()],
    };
    let host = || api::DnsConfig {
        servers: settings.host.servers.clone(),
        searches: settings.host.searches.clone(),
        options: settings.host.options.clone(),
    };
    let mut config = match source(pod, settings) {
        Source::None => api::DnsConfig::default(),
        Source::Host => host(),
        Source::Cluster => cluster(),
    };
    if let Some(own) = spec.and_then(|spec| spec.dns_config.as_ref()) {
        let add = |to: &mut Vec<String>, from: &Option<Vec<String>>| {
            for item in from.iter().flatten().filter(|item| !item.is_empty()) {
                if !to.contains(item) {
                    to.push(item.clone());
                }
            }
        };
        add(&mut config.servers, &own.nameservers);
        add(&mut config.searches, &own.searches);
        for option in own.options.iter().flatten() {
            let Some(name) = option.name.as_deref().filter(|name| !name.is_empty()) else { continue };
            let text = option.value.as_ref().map_or_else(|| name.to_owned(), |value| format!("{name}:{value}"));
            set_option(&mut config.options, text);
        }
    }
    config
}

/// The file /etc/hosts of a pod with a network of its own.
pub fn hosts_file(pod: &Pod, ips: &[String], domain: &str) -> String {
    let mut file = format!(
        "{MANAGED}127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n"
    );
    let name = hostname(pod);
    for ip in ips {
        match fqdn(pod, domain) {
            Some(full) => file.push_str(&format!("{ip}\t{full}\t{name}\n")),
            None => file.push_str(&format!("{ip}\t{name}\n")),
        }
    }
    file + &aliases(pod)
}

/// The file /etc/hosts of a pod on the node's network; `node` is the node's own.
pub fn hosts_file_on_host(pod: &Pod, node: &str) -> String {
    format!("{MANAGED_ON_HOST}{node}{}", aliases(pod))
}

fn aliases(pod: &Pod) -> String {
    let aliases = pod.spec.as_ref().and_then(|spec| spec.host_aliases.as_deref()).unwrap_or_default();
    if aliases.is_empty() {
        return String::new();
    }
    let line =
        |alias: &HostAlias| format!("{}\t{}\n", alias.ip, alias.hostnames.clone().unwrap_or_default().join("\t"));
    format!("\n# Entries added by HostAliases.\n{}", aliases.iter().map(line).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(spec: Value) -> Pod {
        serde_json::from_value(json!({ "metadata": { "name": "web-0", "namespace": "ns", "uid": "u1" }, "spec": spec }))
            .expect("pod")
    }

    fn settings() -> DnsSettings {
        DnsSettings {
            cluster_ip: "10.96.0.10".into(),
            domain: "cluster.local".into(),
            host: HostResolver::parse("nameserver 192.0.2.1\nsearch corp.example\noptions edns0\n# x\nnonsense"),
        }
    }

    #[test]
    fn name_resolution_by_policy() {
        let with = |spec: Value| dns(&pod(spec), &settings());
        let first = with(json!({ "containers": [] }));
        assert_eq!(first.servers, ["10.96.0.10"]);
        assert_eq!(first.searches, ["ns.svc.cluster.local", "svc.cluster.local", "cluster.local", "corp.example"]);
        assert_eq!(with(json!({ "containers": [], "dnsPolicy": "Default" })).servers, ["192.0.2.1"]);
        assert_eq!(with(json!({ "containers": [], "hostNetwork": true })).servers, ["192.0.2.1"]);
        let host = with(json!({ "containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet" }));
        assert_eq!(host.servers, ["10.96.0.10"]);
        let own = with(json!({ "containers": [], "dnsPolicy": "None", "dnsConfig": { "nameservers": ["1.1.1.1"],
            "options": [{ "name": "ndots", "value": "2" }, { "name": "edns0" }] } }));
        assert_eq!(
            (own.servers, own.options),
            (vec!["1.1.1.1".to_owned()], vec!["ndots:2".to_owned(), "edns0".to_owned()])
        );
    }

    #[test]
    fn resolvers_that_only_the_machine_reaches_are_distinguished_from_others() {
        let table = [
            ("nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .", true),
            ("nameserver ::1", true),
            ("nameserver 127.0.0.1\nnameserver 192.0.2.1", false),
            ("nameserver 192.0.2.1", false),
            ("", false),
        ];
        for (text, stub) in table {
            assert_eq!(HostResolver::parse(text).is_stub(), stub, "{text}");
        }
    }

    #[test]
    fn hosts_files() {
        let aliases = json!([{ "ip": "1.2.3.4", "hostnames": ["a", "b"] }]);
        let pod = pod(json!({ "containers": [], "subdomain": "web", "hostAliases": aliases }));
        let file = hosts_file(&pod, &["10.244.1.5".to_owned()], "cluster.local");
        assert!(file.starts_with("# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n"), "{file}");
        let end =
            "\n10.244.1.5\tweb-0.web.ns.svc.cluster.local\tweb-0\n\n# Entries added by HostAliases.\n1.2.3.4\ta\tb\n";
        assert!(file.ends_with(end), "{file}");
        let file = hosts_file_on_host(&pod, "127.0.0.1\tnode\n");
        let want = "# Kubernetes-managed hosts file (host network).\n127.0.0.1\tnode\n\n# Entries added by HostAliases.\n1.2.3.4\ta\tb\n";
        assert_eq!(file, want);
    }

    #[test]
    fn names_of_pods() {
        let kernel = |spec: Value| kernel_name(&pod(spec), "cluster.local");
        let sub = |more: Value| {
            let mut spec = json!({ "containers": [], "subdomain": "web", "setHostnameAsFQDN": true });
            spec.as_object_mut().expect("object").extend(more.as_object().expect("object").clone());
            spec
        };
        assert_eq!(kernel(json!({ "containers": [], "subdomain": "web" })).as_deref(), Ok("web-0"));
        assert_eq!(kernel(sub(json!({}))).as_deref(), Ok("web-0.web.ns.svc.cluster.local"));
        assert_eq!(kernel(sub(json!({ "hostnameOverride": "x.example" }))).as_deref(), Ok("x.example"));
        let error = kernel(sub(json!({ "hostname": "h".repeat(60) }))).expect_err("too long");
        assert!(error.contains("is too long (64 characters is the max, "), "{error}");
    }

    fn config_on(host: &str, spec: Value) -> (api::DnsConfig, Vec<String>) {
        let current = Some(watch::channel(HostResolver::parse(host)).1);
        HostDns { current, forwarder: Some([10, 96, 0, 0].into()) }.pod_config(&pod(spec), &settings())
    }

    #[test]
    fn search_domains_and_options_are_normalised() {
        assert!(HostResolver::parse("search a.example\nsearch .").searches.is_empty());
        assert_eq!(HostResolver::parse("domain a.example. # DHCP").searches, ["a.example"]);
        assert_eq!(HostResolver::parse("options ndots:1 edns0\noptions ndots:2").options, ["edns0", "ndots:2"]);
        let (config, warnings) = config_on("search cluster.local. lan", json!({ "containers": [] }));
        assert_eq!(config.searches, ["ns.svc.cluster.local", "svc.cluster.local", "cluster.local", "lan"]);
        assert!(warnings.is_empty());
    }

    #[test]
    fn pods_that_use_the_hosts_resolvers_get_the_forwarder() {
        for (host, policy, host_network, want) in [
            ("nameserver 127.0.0.1\nnameserver ::1", "Default", false, "10.96.0.0"),
            ("nameserver fe80::1%eth0\nnameserver 192.0.2.7", "Default", false, "10.96.0.0 192.0.2.7"),
            ("nameserver 192.0.2.7", "Default", false, "192.0.2.7 10.96.0.0"),
            ("nameserver 127.0.0.1", "ClusterFirst", true, "127.0.0.1 10.96.0.0"),
            ("nameserver 127.0.0.1", "ClusterFirst", false, "10.96.0.10"),
            ("nameserver 127.0.0.1", "None", false, ""),
        ] {
            let spec = json!({ "containers": [], "dnsPolicy": policy, "hostNetwork": host_network });
            assert_eq!(config_on(host, spec).0.servers.join(" "), want, "{host} {policy}");
        }
    }

    #[test]
    fn excess_servers_and_search_domains_are_omitted_with_a_warning() {
        let servers: Vec<_> = (1..5).map(|last| format!("nameserver 192.0.2.{last}")).collect();
        let domains: Vec<_> = (0..40).map(|number| format!("d{number}.example")).collect();
        let host = format!("{}\nsearch {}", servers.join("\n"), domains.join(" "));
        let (config, warnings) = config_on(&host, json!({ "containers": [], "dnsPolicy": "Default" }));
        assert_eq!((config.servers.len(), config.searches.len(), warnings.len()), (3, 32, 2));
    }
}
