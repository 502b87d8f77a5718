use serde_json::json;

use super::*;

fn at(level: Level, minor: u32) -> Standard {
    Standard { level, version: Version::Minor(minor) }
}

const OPEN: Standard = Standard { level: Level::Privileged, version: Version::Latest };
const LATEST: Standard = Standard { level: Level::Restricted, version: Version::Latest };

/// A pod that the strictest level allows.
fn harmless() -> Value {
    json!({"metadata": {"name": "p"}, "spec": {
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "volumes": [{"name": "v", "emptyDir": {}}],
        "containers": [{"name": "a", "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}],
    }})
}

fn with(pointer: &str, value: Value) -> Value {
    let mut pod = harmless();
    let (parent, key) = pointer.rsplit_once('/').expect("pointer");
    pod.pointer_mut(parent).expect("parent")[key] = value;
    pod
}

#[test]
fn a_privileged_pod_is_refused_in_upstreams_words() {
    let plain = json!({"spec": {"containers": [{"name": "c", "securityContext": {"privileged": true}}]}});
    let want = concat!(
        r#"privileged (container "c" must not set securityContext.privileged=true), "#,
        r#"allowPrivilegeEscalation != false (container "c" must set securityContext.allowPrivilegeEscalation=false), "#,
        r#"unrestricted capabilities (container "c" must set securityContext.capabilities.drop=["ALL"]), "#,
        r#"runAsNonRoot != true (pod or container "c" must set securityContext.runAsNonRoot=true), "#,
        r#"seccompProfile (pod or container "c" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#,
    );
    assert_eq!(in_detail(&violations(LATEST, &plain)), want);
    let short = "privileged";
    assert_eq!(in_short(&violations(Standard { level: Level::Baseline, ..LATEST }, &plain)), short);
    assert_eq!(violations(OPEN, &plain), []);
    assert_eq!(violations(LATEST, &harmless()), []);
}

#[test]
fn each_check_says_what_is_wrong() {
    let container = |field: &str| format!("/spec/containers/0/{field}");
    let context = |field: &str| format!("/spec/containers/0/securityContext/{field}");
    for (pointer, value, want) in [
        ("/spec/hostNetwork".to_owned(), json!(true), "host namespaces (hostNetwork=true)"),
        (
            "/spec/volumes".into(),
            json!([{"name": "v", "hostPath": {"path": "/"}}]),
            r#"restricted volume types (volume "v" uses restricted volume type "hostPath")"#,
        ),
        (
            container("ports"),
            json!([{"hostPort": 80}, {"hostPort": 443}]),
            r#"hostPort (container "a" uses hostPorts 443, 80)"#,
        ),
        (
            container("livenessProbe"),
            json!({"httpGet": {"host": "10.0.0.1"}}),
            r#"probe or lifecycle host (container "a" uses probe or lifecycle host "10.0.0.1")"#,
        ),
        (
            context("procMount"),
            json!("Unmasked"),
            r#"procMount (container "a" must not set securityContext.procMount to "Unmasked")"#,
        ),
        (
            context("seLinuxOptions"),
            json!({"type": "spc_t", "user": "u"}),
            r#"seLinuxOptions (container "a" set forbidden securityContext.seLinuxOptions: type "spc_t"; user may not be set)"#,
        ),
        (
            context("seccompProfile"),
            json!({"type": "Unconfined"}),
            r#"seccompProfile (container "a" must not set securityContext.seccompProfile.type to "Unconfined")"#,
        ),
        (
            context("appArmorProfile"),
            json!({"type": "Unconfined"}),
            r#"forbidden AppArmor profile (container "a" must not set AppArmor profile type to "Unconfined")"#,
        ),
        (
            context("windowsOptions"),
            json!({"hostProcess": true}),
            r#"hostProcess (container "a" must not set securityContext.windowsOptions.hostProcess=true)"#,
        ),
        (
            context("capabilities"),
            json!({"drop": ["ALL"], "add": ["SYS_ADMIN", "NET_BIND_SERVICE"]}),
            r#"unrestricted capabilities (container "a" must not include "SYS_ADMIN" in securityContext.capabilities.add)"#,
        ),
        (context("runAsUser"), json!(0), r#"runAsUser=0 (container "a" must not set runAsUser=0)"#),
        (
            "/spec/securityContext/runAsNonRoot".into(),
            json!(false),
            "runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false)",
        ),
        (
            "/spec/securityContext/sysctls".into(),
            json!([{"name": "kernel.msgmax"}]),
            "forbidden sysctls (kernel.msgmax)",
        ),
        (
            "/metadata/annotations".into(),
            json!({"container.apparmor.security.beta.kubernetes.io/a": "unconfined"}),
            r#"forbidden AppArmor profile (annotation must not set AppArmor profile type to "container.apparmor.security.beta.kubernetes.io/a="unconfined"")"#,
        ),
    ] {
        assert_eq!(in_detail(&violations(LATEST, &with(&pointer, value))), want, "{pointer}");
    }
}

#[test]
fn versions_keep_their_rules() {
    for (name, since) in super::pod::SYSCTLS.iter().filter(|(_, since)| *since > 0) {
        let sysctl = with("/spec/securityContext/sysctls", json!([{"name": name}]));
        assert_eq!(in_short(&violations(at(Level::Baseline, since - 1), &sysctl)), "forbidden sysctls", "{name}");
        assert_eq!(violations(at(Level::Baseline, *since), &sysctl), [], "{name}");
    }
    let mut root = with("/spec/containers/0/securityContext/runAsUser", json!(0));
    root["spec"]["hostUsers"] = false.into();
    assert_eq!(in_short(&violations(at(Level::Restricted, 34), &root)), "runAsUser=0");
    assert_eq!(violations(LATEST, &root), []);
    assert_eq!(violations(at(Level::Restricted, 22), &root), []);
    let old = with("/metadata/annotations", json!({"seccomp.security.alpha.kubernetes.io/pod": "unconfined"}));
    assert_eq!(
        in_detail(&violations(at(Level::Baseline, 18), &old)),
        r#"seccompProfile (forbidden annotation seccomp.security.alpha.kubernetes.io/pod="unconfined")"#
    );
    assert_eq!(violations(at(Level::Baseline, 19), &old), []);
    let path = with("/spec/volumes", json!([{"name": "v", "hostPath": {"path": "/"}}]));
    assert_eq!(in_detail(&violations(at(Level::Baseline, 0), &path)), r#"hostPath volumes (volume "v")"#);
}

#[test]
fn labels_make_a_policy() {
    let of = |labels: Value| {
        let (policy, errors) = Policy::of(&json!({"metadata": {"labels": labels}}));
        let texts: Vec<String> = [policy.enforce, policy.audit, policy.warn].iter().map(Standard::to_string).collect();
        (texts.join(" "), errors.iter().map(FieldError::body).collect::<Vec<_>>().join("; "))
    };
    let open = "privileged:latest";
    for (labels, want) in [
        (json!({}), format!("{open} {open} {open}")),
        (
            json!({"pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/enforce-version": "v1.30"}),
            format!("baseline:v1.30 {open} baseline:v1.30"),
        ),
        (
            json!({"pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/warn": "privileged"}),
            format!("baseline:latest {open} {open}"),
        ),
        (json!({"pod-security.kubernetes.io/audit": "restricted"}), format!("{open} restricted:latest {open}")),
    ] {
        assert_eq!(of(labels), (want, String::new()));
    }
    let (policy, errors) =
        of(json!({"pod-security.kubernetes.io/enforce": "strict", "pod-security.kubernetes.io/warn-version": "v1.01"}));
    assert_eq!(policy, format!("restricted:latest {open} {open}"));
    assert_eq!(
        errors,
        concat!(
            r#"Invalid value: "strict": must be one of privileged, baseline, restricted; "#,
            r#"Invalid value: "v1.01": must be "latest" or "v1.x""#,
        )
    );
}

#[test]
fn nothing_in_a_pod_makes_it_panic() {
    for pod in [
        json!(null),
        json!({"spec": 1}),
        json!({"spec": {"containers": [1, {"securityContext": "x", "ports": {}}], "volumes": [3]}}),
    ] {
        violations(LATEST, &pod);
    }
}
