//! The agent's pod machinery against a real containerd, in a network namespace of its own.
//!
//! Needs root, containerd, runc, nft, ip, CNI plugins and a static busybox; is skipped otherwise.
//! Everything it starts ends with it, also when it fails.

mod api;
mod eviction;
mod world;

use std::time::{Duration, Instant};

use pintle_node::runtime::{Interactive, Wanted, channel};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use world::World;

/// Timeout of the whole test.
const DEADLINE: Duration = Duration::from_secs(120);

#[test]
fn pods_live_and_die_in_real_containers() {
    if let Some(missing) = world::missing() {
        pintle_base::testing::skip(missing);
        return;
    }
    world::run(DEADLINE, |world| async move {
        pods_run_with_all_they_ask_for(&world).await;
        commands_and_ports_reach_a_container(&world).await;
        containers_get_the_users_files_and_shares_they_ask_for(&world).await;
        services_and_names_lead_to_pods(&world).await;
        crashes_restart_and_probes_kill(&world).await;
        a_new_agent_adopts_what_runs(world).await;
    });
}

#[test]
fn pods_are_limited_and_cleaned_up() {
    if let Some(missing) = world::missing() {
        pintle_base::testing::skip(missing);
        return;
    }
    world::run(DEADLINE, |world| async move {
        pod_level_limits_are_enforced(&world).await;
        the_pods_cgroup_follows_a_resize(&world).await;
        cleanup_removes_only_the_agents_pods(world).await;
    });
}

async fn pod_level_limits_are_enforced(world: &World) {
    let mut pod =
        world::sleeper("hungry", json!({ "command": ["busybox", "dd", "if=/dev/zero", "of=/dev/null", "bs=80M"] }));
    pod["spec"]["resources"] = json!({ "limits": { "cpu": "1", "memory": "32Mi" } });
    pod["spec"]["restartPolicy"] = json!("Never");
    world.apply(pod);
    let status = world.until("hungry", |status| status["phase"] == "Failed").await;
    assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["exitCode"], 137, "{status}");
    assert_eq!(status["qosClass"], "Guaranteed");
}

async fn the_pods_cgroup_follows_a_resize(world: &World) {
    // As after garbage collection: the agent has to import the sandbox image again.
    world.runtime.remove_image(pintle_node::images::PAUSE_IMAGE).await.expect("removed");
    let size = |cpu: &str, memory: &str| json!({ "limits": { "cpu": cpu, "memory": memory } });
    world.apply(world::sleeper("sized", json!({ "resources": size("500m", "64Mi") })));
    world.until("sized", |status| status["phase"] == "Running").await;
    assert_eq!(world.limits("poduid-sized"), [50_000, 64 << 20]);
    // On cgroup v1 the kernel refuses a container's CPU quota above the pod's, so the order matters in both directions.
    for (cpu, memory, want) in [("900m", "128Mi", [90_000, 128 << 20]), ("200m", "32Mi", [20_000, 32 << 20])] {
        world.change("sized", |spec| spec["containers"][0]["resources"] = size(cpu, memory));
        world.until("sized", |status| status["containerStatuses"][0]["resources"] == size(cpu, memory)).await;
        assert_eq!(world.limits("poduid-sized"), want);
    }
    assert!(!world.events().iter().any(|reason| reason == "ResizeError"), "{:?}", world.events());
}

async fn cleanup_removes_only_the_agents_pods(world: World) {
    let foreign = world.run_sandbox("of-kubelet", &[("kubernetes.io/config.source", "api")]).await;
    let mount =
        json!({ "volumeMounts": [{ "name": "memory", "mountPath": "/m" }, { "name": "disk", "mountPath": "/d" }] });
    let mut pod = world::sleeper("data", mount);
    pod["spec"]["volumes"] =
        json!([{ "name": "memory", "emptyDir": { "medium": "Memory" } }, { "name": "disk", "emptyDir": {} }]);
    world.apply(pod);
    world.until("data", |status| status["phase"] == "Running").await;
    world.printed("data", "main", "echo kept > /d/file").await;
    // Once an orphan has gone, the agent has looked at the foreign sandbox too.
    world.run_sandbox("orphan", &[]).await;
    let deadline = Instant::now() + Duration::from_secs(90);
    while !world.runtime.sandboxes(Some("orphan")).await.expect("list").is_empty() {
        assert!(Instant::now() < deadline, "the orphaned sandbox was never removed");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    world.stop_agent().await;
    let options = world.options.clone();
    world.run_sandbox("of-last-release", &[]).await;
    std::fs::create_dir_all(options.data_dir.join("pods/of-last-release")).expect("mkdir");

    for _ in 0..2 {
        pintle_node::cleanup::remove_pods(&options).await.expect("cleaned up");
    }
    let left = world.runtime.sandboxes(None).await.expect("list");
    assert_eq!(left.iter().map(|sandbox| (&sandbox.id, sandbox.state)).collect::<Vec<_>>(), [(&foreign, 0)]);
    assert!(world.runtime.containers(None).await.expect("list").is_empty());
    let volumes = options.data_dir.join("pods/uid-data/volumes");
    assert!(!pintle_node::volumes::is_mounted(&volumes.join("memory")).expect("mount table"));
    assert_eq!(std::fs::read_to_string(volumes.join("disk/file")).expect("data"), "kept\n");
    for directory in [&options.log_dir].into_iter().chain(&options.log_links) {
        assert_eq!(std::fs::read_dir(directory).expect("list").count(), 0, "{}", directory.display());
    }
    assert!(!world.cgroup("memory", "besteffort").exists() && !world.cgroup("memory", "poduid-sized").exists());
    assert!(world.cgroup("memory", "foreign").exists());
    world.stop().await;
}

async fn pods_run_with_all_they_ask_for(world: &World) {
    let began = Instant::now();
    world.apply(json!({
        "metadata": { "name": "web", "labels": { "app": "web" } },
        "spec": {
            "subdomain": "web", "serviceAccountName": "default",
            "initContainers": [{
                "name": "prepare", "image": world::IMAGE,
                "command": ["sh", "-c", "echo \"$GREETING from $POD\" > /www/index.html; cat /conf/key >> /www/index.html"],
                "env": [
                    { "name": "GREETING", "valueFrom": { "configMapKeyRef": { "name": "config", "key": "greeting" } } },
                    { "name": "POD", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } },
                ],
                "volumeMounts": [{ "name": "www", "mountPath": "/www" }, { "name": "conf", "mountPath": "/conf" }],
            }],
            "containers": [{
                "name": "httpd", "image": world::IMAGE,
                "command": ["httpd", "-f", "-p", "8080", "-h", "/www"],
                "ports": [{ "name": "http", "containerPort": 8080 }],
                "readinessProbe": { "httpGet": { "path": "/", "port": "http" }, "periodSeconds": 1 },
                "resources": { "limits": { "memory": "64Mi", "cpu": "500m" } },
                "volumeMounts": [
                    { "name": "www", "mountPath": "/www", "subPath": "." }, { "name": "token", "mountPath": "/token" },
                    { "name": "memory", "mountPath": "/memory" }, { "name": "conf", "mountPath": "/token/nested" },
                ],
            }],
            "volumes": [
                { "name": "www", "emptyDir": {} }, { "name": "memory", "emptyDir": { "medium": "Memory", "sizeLimit": "1Mi" } },
                { "name": "conf", "configMap": { "name": "config", "items": [{ "key": "more", "path": "key" }] } },
                { "name": "token", "projected": { "sources": [{ "serviceAccountToken": { "path": "token" } }] } },
            ],
        },
    }));
    world.until("web", |status| status["phase"] == "Running").await;
    eprintln!("create to Running with an init container: {:?}", began.elapsed());
    let status = world.until("web", |status| world::condition(status, "Ready") == "True").await;
    eprintln!("create to Ready with an init container: {:?}", began.elapsed());
    assert!(status["podIP"].as_str().is_some_and(|ip| ip.starts_with("10.244.7.")), "{status}");
    assert_eq!(status["qosClass"], "Burstable", "the init container asks for nothing");
    assert_eq!(status["initContainerStatuses"][0]["state"]["terminated"]["reason"], "Completed");
    let page = world::get(status["podIP"].as_str().unwrap_or_default(), 8080).await;
    assert!(page.contains("hello from web") && page.contains("second value"), "{page}");

    let began = Instant::now();
    world.apply(world::sleeper("plain", json!({})));
    world.until("plain", |status| status["phase"] == "Running").await;
    eprintln!("create to Running of a plain pod: {:?}", began.elapsed());
}

async fn output_of(mut stream: Interactive) -> (String, String, serde_json::Value) {
    let (mut out, mut err, mut status) = (Vec::new(), Vec::new(), serde_json::Value::Null);
    while let Some((of, data)) = stream.output.recv().await {
        match of {
            channel::STDOUT => out.extend_from_slice(&data),
            channel::STDERR => err.extend_from_slice(&data),
            channel::ERROR => status = serde_json::from_slice(&data).expect("status"),
            _ => (),
        }
    }
    (String::from_utf8_lossy(&out).into_owned(), String::from_utf8_lossy(&err).into_owned(), status)
}

async fn commands_and_ports_reach_a_container(world: &World) {
    let id = world.container_id("web", "httpd").await;
    let exec = async |command: &[&str], wanted: Wanted, input: &str| {
        let command: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
        let stream = world.runtime.exec(&id, &command, wanted).await.expect("exec");
        if wanted.stdin {
            stream.input.send((channel::STDIN, input.to_owned().into())).await.expect("input");
            stream.input.send((channel::CLOSE, vec![0].into())).await.expect("end of input");
        }
        output_of(stream).await
    };
    let all = Wanted { stdin: true, stdout: true, stderr: true, tty: false };
    let (out, _, status) = exec(&["cat"], all, "end of input is seen\n").await;
    assert_eq!((out.as_str(), &status["status"]), ("end of input is seen\n", &json!("Success")));
    let quiet = Wanted { stdin: false, ..all };
    let (out, err, status) = exec(&["sh", "-c", "echo out; echo err >&2; exit 7"], quiet, "").await;
    assert_eq!((out.as_str(), err.as_str()), ("out\n", "err\n"));
    assert_eq!(status["reason"], "NonZeroExitCode", "{status}");
    assert_eq!(status["details"]["causes"][0], json!({ "reason": "ExitCode", "message": "7" }));
    let (out, ..) = exec(&["sh", "-c", "cat /token/token; grep -c tmpfs.*/memory /proc/mounts; env"], quiet, "").await;
    assert!(out.starts_with("a-token") && out.contains("KUBERNETES_SERVICE_HOST=10.96.0.1"), "{out}");
    let (out, ..) = exec(&["grep", "-c", "^tmpfs /token tmpfs ro", "/proc/mounts"], quiet, "").await;
    assert_eq!(out.trim(), "1", "tokens are in memory");
    let (out, ..) = exec(&["cat", "/etc/hosts", "/etc/resolv.conf"], quiet, "").await;
    assert!(out.contains("web.web.ns.svc.cluster.local") && out.contains("nameserver 10.96.0.10"), "{out}");
    // The file of cgroup v2, or else that of v1.
    let limit = "cat /sys/fs/cgroup/memory.max 2>/dev/null || cat /sys/fs/cgroup/memory/memory.limit_in_bytes";
    let (out, ..) = exec(&["sh", "-c", limit], quiet, "").await;
    assert_eq!(out.trim(), (64 << 20).to_string());

    let namespace = world.sandbox("web").await.network_namespace;
    assert!(namespace.is_some());
    let mut stream = pintle_node::streams::forward::connect(namespace, 8080).await.expect("connect");
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.expect("request");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("answer");
    assert!(response.contains("hello from web"), "{response}");
}

async fn containers_get_the_users_files_and_shares_they_ask_for(world: &World) {
    let named = json!({
        "image": world::NAMED_IMAGE, "securityContext": { "runAsGroup": 44 },
        "resources": { "requests": { "cpu": "500m" } },
        "volumeMounts": [{ "name": "image", "mountPath": "/image" }, { "name": "secret", "mountPath": "/secret" }],
    });
    let mut pod = world::sleeper("named", named);
    pod["spec"]["securityContext"] = json!({ "fsGroup": 55 });
    pod["spec"]["volumes"] = json!([
        { "name": "image", "image": { "reference": world::IMAGE, "pullPolicy": "IfNotPresent" } },
        { "name": "secret", "configMap": { "name": "config", "defaultMode": 256 } },
    ]);
    world.apply(pod);
    let mut pod = world::sleeper("host", json!({}));
    pod["spec"]["hostNetwork"] = json!(true);
    pod["spec"]["hostAliases"] = json!([{ "ip": "192.0.2.9", "hostnames": ["alias"] }]);
    world.apply(pod);

    world.until("named", |status| status["phase"] == "Running").await;
    assert_eq!(world.printed("named", "main", "id -u; id -g").await, "33\n44", "the image's user, the spec's group");
    assert_eq!(
        world.printed("named", "main", "cat /secret/greeting; stat -c %a:%g /secret/..data/greeting").await,
        "hello440:55"
    );
    let image = "test -x /image/bin/busybox && grep -c ' /image .*ro,' /proc/mounts; echo x > /image/x";
    let printed = world.printed("named", "main", image).await;
    assert!(printed.starts_with("1\n") && printed.contains("Read-only"), "{printed}");
    if let Some(shares) = world.shares("burstable/poduid-named") {
        assert_eq!(shares, "512");
        assert_eq!(world.shares("besteffort").as_deref(), Some("2"));
    }
    assert!(world.log_links().iter().any(|name| name.starts_with("named_ns_main-")), "{:?}", world.log_links());

    let debug =
        json!({ "name": "debug", "image": world::IMAGE, "command": ["sleep", "1000"], "targetContainerName": "main" });
    world.change("named", |spec| spec["ephemeralContainers"] = json!([debug]));
    world.until("named", |status| !status["ephemeralContainerStatuses"][0]["state"]["running"].is_null()).await;
    let first = world.printed("named", "debug", "cat /proc/1/cmdline").await;
    assert_eq!(first, "sleep\x001000\x00", "it sees the processes of its target");

    let size = json!({ "requests": { "cpu": "250m" }, "limits": { "memory": "32Mi" } });
    world.change("named", |spec| spec["containers"][0]["resources"] = size.clone());
    let status = world.until("named", |status| status["containerStatuses"][0]["resources"] == size).await;
    assert_eq!((&status["containerStatuses"][0]["restartCount"], &status["phase"]), (&json!(0), &json!("Running")));
    let limit = "cat /sys/fs/cgroup/memory.max 2>/dev/null || cat /sys/fs/cgroup/memory/memory.limit_in_bytes";
    assert_eq!(world.printed("named", "main", limit).await, (32 << 20).to_string());
    if let Some(shares) = world.shares("burstable/poduid-named") {
        assert_eq!(shares, "256");
    }
    world.change("named", |spec| spec["containers"][0]["resources"]["requests"]["cpu"] = json!("1000"));
    world.until("named", |status| world::condition(status, "PodResizePending") == "True").await;

    world.until("host", |status| status["phase"] == "Running").await;
    let hosts = world.printed("host", "main", "cat /etc/hosts").await;
    assert!(
        hosts.starts_with("# Kubernetes-managed hosts file (host network).") && hosts.ends_with("192.0.2.9\talias"),
        "{hosts}"
    );

    let mut pod = world::sleeper("strict", json!({}));
    pod["spec"]["securityContext"] = json!({ "supplementalGroupsPolicy": "Strict" });
    world.apply(pod);
    // containerd before 2.0 would silently ignore it.
    let status = world.until("strict", |status| status["phase"].is_string() && status["phase"] != "Pending").await;
    assert!(status["reason"] == "SupplementalGroupsPolicyNotSupported" || status["phase"] == "Running", "{status}");
}

async fn services_and_names_lead_to_pods(world: &World) {
    let ip = world.status("web")["podIP"].as_str().unwrap_or_default().to_owned();
    world.serve("web", "10.96.0.77", 80, 8080, &[&ip]);
    let deadline = Instant::now() + Duration::from_secs(10);
    while !world::try_get("10.96.0.77", 80).await.is_ok_and(|page| page.contains("hello from web")) {
        assert!(Instant::now() < deadline, "the service address never answered");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // From inside a pod: by name, through the service, also to itself.
    for pod in ["plain", "web"] {
        let container = if pod == "web" { "httpd" } else { "main" };
        let id = world.container_id(pod, container).await;
        // `web` alone is the name of the pod itself in its hosts file.
        let command = ["wget", "-qO-", "http://web.ns"].map(str::to_owned);
        let output = world.runtime.run_command(&id, &command, Duration::from_secs(10)).await.expect("wget");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("hello from web"), "from {pod}: {text} {}", String::from_utf8_lossy(&output.stderr));
    }
    world.serve("web", "10.96.0.77", 80, 8080, &[]);
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match tokio::net::TcpStream::connect("10.96.0.77:80").await {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => break,
            _ => assert!(Instant::now() < deadline, "a service without endpoints was never refused"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn crashes_restart_and_probes_kill(world: &World) {
    world.apply(json!({
        "metadata": { "name": "crash" },
        "spec": { "containers": [{
            "name": "main", "image": world::IMAGE, "command": ["sh", "-c", "echo last words > /dev/termination-log; echo logged; exit 3"],
        }] },
    }));
    let status = world
        .until("crash", |status| status["containerStatuses"][0]["state"]["waiting"]["reason"] == "CrashLoopBackOff")
        .await;
    let main = &status["containerStatuses"][0];
    assert_eq!((&main["restartCount"], &main["lastState"]["terminated"]["exitCode"]), (&json!(1), &json!(3)), "{main}");
    assert_eq!(main["lastState"]["terminated"]["message"], "last words\n");

    world.apply(json!({
        "metadata": { "name": "once" },
        "spec": { "restartPolicy": "Never", "containers": [{ "name": "main", "image": world::IMAGE, "command": ["true"] }] },
    }));
    world.until("once", |status| status["phase"] == "Succeeded").await;

    world.apply(world::sleeper("absent", json!({ "image": "pintle.local/absent:1", "imagePullPolicy": "Never" })));
    world
        .until("absent", |status| status["containerStatuses"][0]["state"]["waiting"]["reason"] == "ErrImageNeverPull")
        .await;

    for (name, command) in [("unprobed", json!(["/missing/timeout"])), ("slow", json!(["sh", "-c", "sleep 99; true"]))]
    {
        let probe = json!({ "exec": { "command": command }, "periodSeconds": 1, "failureThreshold": 1,
            "timeoutSeconds": if name == "slow" { 2 } else { 60 } });
        world.apply(world::sleeper(name, json!({ "livenessProbe": probe })));
    }
    let probe = json!({ "exec": { "command": ["test", "-e", "/alive"] }, "periodSeconds": 1, "failureThreshold": 1 });
    world.apply(world::sleeper("sick", json!({ "livenessProbe": probe })));
    world.until("sick", |status| status["containerStatuses"][0]["restartCount"].as_i64() >= Some(1)).await;
    assert!(
        world.events().iter().any(|reason| reason == "Unhealthy")
            && world.events().iter().any(|reason| reason == "Killing")
    );

    world.until("slow", |status| status["containerStatuses"][0]["restartCount"].as_i64() >= Some(1)).await;
    assert_eq!(world.status("unprobed")["containerStatuses"][0]["restartCount"], 0, "its probe never ran");
}

async fn a_new_agent_adopts_what_runs(world: World) {
    let before = world.container_id("web", "httpd").await;
    let count = world.status("web")["containerStatuses"][0]["restartCount"].clone();
    let world = world.with_a_new_agent().await;
    world.until("web", |status| world::condition(status, "Ready") == "True").await;
    assert_eq!(world.container_id("web", "httpd").await, before, "a healthy container was replaced");
    assert_eq!(world.status("web")["containerStatuses"][0]["restartCount"], count);
    for name in ["web", "plain", "crash", "once", "absent", "sick", "slow", "unprobed", "named", "host", "strict"] {
        world.delete(name, 1);
    }
    world.until_gone().await;
    world.until_no_group_of("uid-web").await;
    assert!(world.runtime.sandboxes(None).await.expect("list").is_empty());
    world.stop().await;
}
