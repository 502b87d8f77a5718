//! The defaults of new clusters, and the settings of `docs/security/hardening.md`.

mod authorization;

use pintle_tests::{Cluster, Ran, pintle, root};
use serde_json::json;

use crate::operations::servers::{Servers, contains};

const DEFAULT_AUDIT: &str = "default-audit: true\n";
const PRIVILEGED_POD: &str = "run root --image app --privileged --dry-run=server";

/// The code block of a page in `docs/security` that begins with the comment `title`, for the servers' directory.
fn example(servers: &Servers, page: &str, title: &str) -> String {
    let text = std::fs::read_to_string(root().join("docs/security").join(page)).expect("the page");
    let (_, rest) = text.split_once(&format!("\n# {title}\n")).expect(title);
    let (block, _) = rest.split_once("```").expect("the block's end");
    block.replace("/etc/pintle/", &servers.path("").to_string_lossy())
}

/// `pintle check` on a machine whose `/etc/pintle` is the directory of server `a`.
fn check(servers: &Servers) -> Ran {
    let hide_host = "mount -t tmpfs none /etc; mount -t tmpfs none /run";
    let script = format!("{hide_host}; ln -s $PWD/a /etc/pintle; exec {} check", pintle().display());
    servers.shell(&format!("unshare --map-root-user --mount sh -ec '{script}'"))
}

/// The topics for which `pintle check` has advice. That on `auth-url` needs a running server.
fn lacking(servers: &Servers) -> Vec<String> {
    let report = check(servers);
    let (_, advice) = report.stdout.split_once("\nSecurity").unwrap_or_else(|| panic!("{report:?}"));
    let known = advice.lines().filter(|line| !line.contains("auth-url: unknown"));
    known.filter_map(|line| Some(line.strip_prefix("  ! ")?.split_once(':')?.0.to_owned())).collect()
}

/// Writes the certificate of `a/admin.kubeconfig` to `NAME.crt` and `NAME.key`.
fn extract_certificate(servers: &Servers, name: &str) {
    for (part, extension) in [("certificate", "crt"), ("key", "key")] {
        let encoded = servers.kubectl('a', &format!("config view --raw -o jsonpath={{..client-{part}-data}}")).ok();
        servers.shell(&format!("echo {encoded} | base64 -d > {name}.{extension}")).ok();
    }
}

fn reads_store(servers: &Servers, name: char, client: &str) -> bool {
    let tls = format!("--cacert {name}/pki/ca.crt --cert {client}.crt --key {client}.key");
    servers.run(&format!("store --endpoints {} {tls} get /marker", servers.client_url(name))).code == 0
}

/// Whether the API, client and peer port of `a` agree on a cipher with `openssl s_client OPTIONS`.
fn negotiates(servers: &Servers, options: &str) -> [bool; 3] {
    let member = &servers.members('a')[0]["member"];
    ["api", "client", "peer"].map(|port| {
        let address = member[port].as_str().expect("an address");
        let output = servers.shell(&format!("openssl s_client -connect {address} {options}")).stdout;
        contains(&output, "Cipher is");
        !output.contains("Cipher is (NONE)")
    })
}

#[test]
fn hardened_configuration_of_the_manual_holds_after_a_join_and_a_restore() {
    let servers = Servers::new();
    let from_page = |title: &str| example(&servers, "hardening.md", title);
    servers.shell(&from_page("A CA for the store, and one client")).ok();
    servers.write("admission.yaml", &from_page("/etc/pintle/admission.yaml"));
    servers.init("a", &from_page("/etc/pintle/server.yaml").replace(DEFAULT_AUDIT, ""));
    servers.start("a");
    extract_certificate(&servers, "master");
    assert_eq!(lacking(&servers), ["administrator"]);

    servers.until("the administrator is renewed", || servers.run("renew --for 0 --directory a").code == 0);
    assert_hardened(&servers, 'a');
    assert_eq!(negotiates(&servers, "-tls1_2"), [false; 3]);
    assert_eq!(negotiates(&servers, "-tls1_3"), [true; 3]);

    servers.add_node('w', 'a');
    let agent = from_page("/etc/pintle/agent.yaml").replace('\n', ", ");
    servers.write("w.yaml", &servers.read("w.yaml").replacen('{', &format!("{{{agent}"), 1));
    servers.stop("w");
    servers.start_node('w', 'a');
    servers.kubectl('a', "create deployment web --image app:1").ok();
    servers.kubectl('a', "rollout status deployment/web --timeout 180s").ok();
    servers.write("a/agent.yaml", &servers.read("w.yaml"));
    assert_eq!(lacking(&servers), [""; 0]);

    servers.join('b', 'a');
    assert_hardened(&servers, 'b');

    servers.write("secret", &servers.at('b', "backup secret").ok());
    servers.at('b', "backup save saved.backup").ok();
    servers.kill("abw");
    servers.shell("rm -r a b admission.yaml store-ca.crt").ok();
    let machine = format!("--name c --address {} --directory c --data-dir c/data", servers.address('c'));
    servers.run(&format!("restore saved.backup --secret-file secret {machine}")).ok();
    servers.start("c");
    assert_hardened(&servers, 'c');

    servers.at('c', "user revoke store-admin --force").ok();
    servers.until("the store's client is revoked", || !reads_store(&servers, 'c', "store-admin"));
}

fn assert_hardened(servers: &Servers, name: char) {
    let identity = servers.kubectl(name, "auth whoami").ok();
    contains(&identity, "[pintle:cluster-admins system:authenticated]");

    servers.until("Pod Security applies", || {
        servers.kubectl(name, PRIVILEGED_POD).stderr.contains("violates PodSecurity \"baseline:latest\"")
    });
    servers.until("kube-system is exempt", || {
        servers.kubectl(name, &format!("-n kube-system {PRIVILEGED_POD}")).code == 0
    });
    let pod = "run plain --image app:1 --image-pull-policy Never --dry-run=server -o jsonpath={..imagePullPolicy}";
    assert_eq!(servers.kubectl(name, pod).ok(), "Always");

    servers.until("the store admits its client", || reads_store(servers, name, "store-admin"));
    assert!(!reads_store(servers, name, "master"));
    for credentials in ["", "--cert store-admin.crt --key store-admin.key"] {
        let curl = format!(
            "curl -s --noproxy '*' --cacert {name}/pki/ca.crt {credentials} https://{}/version",
            servers.api(name)
        );
        contains(&servers.shell(&curl).ok(), "Unauthorized");
    }

    let marker = format!("marker-{name}");
    servers.create(name, &marker);
    servers.kubectl(name, &format!("delete configmap {marker}")).ok();
    servers.until("the request is audited", || {
        servers.at(name, &format!("logs --audit -g {marker}")).stdout.contains(&marker)
    });
}

#[test]
fn existing_cluster_gets_advice_and_no_audit_log() {
    let servers = Servers::new();
    servers.init("a", "");
    assert_eq!(lacking(&servers), ["Pod Security", "administrator", "store CA"]);
    let of_new_cluster = check(&servers);

    // A cluster of an earlier release has neither this setting nor an encryption key.
    servers.edit('a', DEFAULT_AUDIT, "");
    servers.write("a/pki/keyring.json", "{}");
    let report = check(&servers);
    contains(&report.stdout, "run `pintle rotate encryption-key`");
    contains(&report.stdout, "set `default-audit: true`");
    assert_eq!(report.code, of_new_cluster.code);

    servers.start("a");
    extract_certificate(&servers, "master");
    servers.until("the administrator reads the store", || reads_store(&servers, 'a', "master"));
    servers.kubectl('a', "get --raw /pintle/v1/records/audit").fails();
    contains(&servers.kubectl('a', "get clusterrolebinding pintle:cluster-admins").fails(), "NotFound");
    servers.at('a', "rotate encryption-key").ok();
    assert_eq!(lacking(&servers)[0], "audit log");
    servers.until("the class exists", || {
        servers.kubectl('a', "annotate ingressclass pintle pintle.io/auth-url-policy-").code == 0
    });
    servers.until("the check names the annotation", || check(&servers).stdout.contains("auth-url-policy=Enforce"));

    servers.run(&servers.join_line('b', 'a')).ok();
    servers.stop("a");
    servers.shell("rm a/server.yaml").ok();
    servers.init("a", "");
    for config in ["a/server.yaml", "b/server.yaml"] {
        assert!(!servers.read(config).contains("default-audit"), "{config}");
    }
}

#[test]
fn local_cluster_has_an_audit_log_and_works_with_a_store_ca() {
    let files = Servers::new();
    files.shell(&example(&files, "hardening.md", "A CA for the store, and one client")).ok();
    let arguments = ["--port", "0", "--servers", "1", "--agents", "0"];
    let cluster = Cluster::named("store-ca");
    cluster.bring_up(&arguments);
    cluster.kubectl(&["get", "--raw", "/pintle/v1/records/audit"]).ok();

    let path = cluster.path("s1/config.yaml");
    let generated = std::fs::read_to_string(&path).expect("the configuration");
    let security = format!("security: {{trusted-ca-file: {}}}\n", files.path("store-ca.crt").display());
    std::fs::write(&path, generated + &security).expect("write");
    cluster.pintle(&["cluster", "down", "--keep"]).ok();
    cluster.bring_up(&arguments);

    assert_eq!(cluster.leader(), "s1");
    contains(&cluster.pintle(&["status"]).stdout, "1/1 servers up");
    cluster.etcdctl(&["get", "/marker"]).fails();
}

#[test]
fn cipher_suites_apply_to_all_ports() {
    let servers = Servers::found("a", "security: {tls-cipher-suites: [TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384]}");
    assert_eq!(negotiates(&servers, "-tls1_2 -cipher ECDHE-ECDSA-AES256-GCM-SHA384"), [true; 3]);
    assert_eq!(negotiates(&servers, "-tls1_2 -cipher ECDHE-ECDSA-AES128-GCM-SHA256"), [false; 3]);
}

#[test]
fn event_rate_limit_covers_both_api_groups_on_a_joined_server() {
    let servers = Servers::new();
    let plugins = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
        "plugins": [{"name": "EventRateLimit", "path": "events.json"}]});
    let limits = json!({"apiVersion": "eventratelimit.admission.k8s.io/v1alpha1", "kind": "Configuration",
        "limits": [{"type": "User", "qps": 1, "burst": 1}]});
    servers.write("admission.json", &plugins.to_string());
    servers.write("events.json", &limits.to_string());
    servers.init("a", "enable-admission-plugins: [EventRateLimit]\nadmission-control-config-file: HOME/admission.json");
    servers.start("a");
    servers.join('b', 'a');

    for mut event in [
        json!({"apiVersion": "v1", "involvedObject": {"namespace": "default"}}),
        json!({"apiVersion": "events.k8s.io/v1", "regarding": {"namespace": "default"}, "type": "Normal", "reason": "Test",
            "action": "Test", "eventTime": "2026-01-01T00:00:00.000000Z", "reportingController": "test", "reportingInstance": "a"}),
    ] {
        event["kind"] = "Event".into();
        event["metadata"] = json!({"generateName": "marker-"});
        servers.write("list.json", &json!({"apiVersion": "v1", "kind": "List", "items": vec![event; 10]}).to_string());
        servers.kubectl('b', "create --validate=false -f list.json --dry-run=server").ok();
        servers.until("an Event is rejected", || {
            let refusals = servers.kubectl('b', "create --validate=false -f list.json").stderr;
            refusals.contains("limit reached on type User for key pintle-admin")
        });
    }
}

#[test]
fn unusable_settings_fail_the_start_and_the_upgrade_check() {
    let servers = Servers::new();
    servers.init("a", "");
    for (flags, wanted) in [
        ("--tls-min-version VersionTLS11", "write VersionTLS12"),
        ("--tls-cipher-suites TLS_X", "unexpected TLS cipher suite"),
        ("--tls-cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "ECDSA"),
        ("--trusted-ca-file a/pki/ca.crt", "create a separate CA"),
        ("--trusted-ca-file encryption.yaml", "no certificate"),
        ("--authorization-mode AlwaysAllow", "is not supported"),
        ("--authorization-config absent", "read absent"),
        ("--admission-control-config-file encryption.yaml", "not AdmissionConfiguration"),
        ("--enable-admission-plugins EventRateLimit", "has no limits"),
        ("--enable-admission-plugins DenyServiceExternalIPs --external-ip-range 192.0.2.0/24", "remove one"),
    ] {
        for mode in ["--check-config", ""] {
            contains(&servers.run(&format!("server --config a/server.yaml {flags} {mode}")).fails(), wanted);
        }
    }
}

#[test]
fn errors_in_configuration_files_name_the_path_of_the_field() {
    let servers = Servers::new();
    servers.init("a", "");
    let refusal = |flag: &str, kind: &str, content: &str| {
        servers.write("file.yaml", &format!("apiVersion: apiserver.config.k8s.io/v1\nkind: {kind}\n{content}"));
        servers.run(&format!("server --config a/server.yaml --check-config --{flag} file.yaml")).fails()
    };

    for (webhook, wanted) in [
        ("timeout: 3", "authorizers[1].webhook.timeout: invalid type"),
        ("failurePolicy: Allow", "authorizers[1].webhook.failurePolicy: unknown variant"),
        ("connectionInfo: {}", "authorizers[1].webhook.connectionInfo: missing field `type`"),
        ("matchConditions: [{name: a}]", "authorizers[1].webhook.matchConditions[0]: unknown field `name`"),
    ] {
        let content = format!("authorizers: [{{type: Node, name: node}}, {{webhook: {{{webhook}}}}}]");
        contains(&refusal("authorization-config", "AuthorizationConfiguration", &content), wanted);
    }

    let header = "apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration";
    let inline = |fields: &str| format!("configuration: {{{header}, {fields}}}");
    for (entry, wanted) in [
        ("path: []".to_owned(), "plugins[0].path: invalid type"),
        (inline("exemptions: {usernames: ann}"), r#"plugins[0] ("PodSecurity"): exemptions.usernames: invalid type"#),
        (inline("defaults: {warn: strict}"), r#"plugins[0] ("PodSecurity"): defaults.warn: "#),
    ] {
        let content = format!("plugins: [{{name: PodSecurity, {entry}}}]");
        contains(&refusal("admission-control-config-file", "AdmissionConfiguration", &content), wanted);
    }
}

#[test]
fn status_warns_while_security_settings_differ_between_servers() {
    let servers = Servers::found("abc", "");
    let enable_plugin = |name: char| {
        servers.stop(&name.to_string());
        servers.append(name, "enable-admission-plugins: [AlwaysPullImages]\n");
        servers.start(&name.to_string());
    };
    let warning = |name: char| {
        let missing = "enable-admission-plugins=AlwaysPullImages";
        format!("Warning: {name} lacks security settings of another server: {missing}. Give all the same ones.")
    };

    for (changed, lacking) in [('a', "bc"), ('b', "c"), ('c', "")] {
        enable_plugin(changed);
        servers.until(&format!("the status succeeds and warns of {lacking:?}"), || {
            let status = servers.at('a', "status");
            let warnings = status.stdout.lines().filter(|line| line.contains("security settings"));
            status.code == 0 && warnings.eq(lacking.chars().map(warning))
        });
    }
}
