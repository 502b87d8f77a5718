//! Tests of two complete servers over a real single-member store: bootstrap, identities, Services, binding, and streams
//! through either server to a node that is connected to one of them.
//!
//! Servers, certificates and connections are real; the agent is a gRPC client in this process.

mod cluster;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{SinkExt, StreamExt};
use pintle_base::clock;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use crate::webhook::tests::Webhook;
use cluster::with_deadline;

#[test]
fn new_cluster_has_bootstrap_objects() {
    with_deadline(async |cluster| {
        cluster.bootstrapped().await;
        for path in [
            "/api/v1/namespaces/kube-node-lease",
            "/apis/rbac.authorization.k8s.io/v1/clusterroles/cluster-admin",
            "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/pintle:node-bootstrap",
            "/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical",
            "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations/workload-high",
            "/api/v1/namespaces/kube-public/configmaps/cluster-info",
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes",
            "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-system/roles/extension-apiserver-authentication-reader",
        ] {
            assert_eq!(cluster.admin("GET", path, Value::Null).await.0, 200, "{path}");
        }
        cluster
            .appears("/api/v1/namespaces/kube-system/configmaps/kube-apiserver-legacy-service-account-token-tracking")
            .await;
        cluster.appears("/apis/apiregistration.k8s.io/v1/apiservices/v1.apps").await;
        let (_, service) = cluster.admin("GET", "/api/v1/namespaces/default/services/kubernetes", Value::Null).await;
        assert_eq!(service["spec"]["clusterIP"], "10.96.0.1");
        let (_, edit) = cluster.admin("GET", "/apis/rbac.authorization.k8s.io/v1/clusterroles/edit", Value::Null).await;
        let label = &edit["aggregationRule"]["clusterRoleSelectors"][0]["matchLabels"];
        assert_eq!(label["rbac.authorization.k8s.io/aggregate-to-edit"], "true", "{edit}");
        assert_eq!(cluster.admin("DELETE", "/api/v1/namespaces/default", Value::Null).await.0, 403);
    });
}

#[test]
fn cluster_info_is_signed_with_each_signing_token() {
    with_deadline(async |cluster| {
        cluster.bootstrapped().await;
        for (id, signs) in [("nosign", "false"), ("signer", "true")] {
            let secret = json!({
                "metadata": {"name": format!("bootstrap-token-{id}")}, "type": "bootstrap.kubernetes.io/token",
                "stringData": {"token-id": id, "token-secret": "0123456789abcdef", "usage-bootstrap-signing": signs},
            });
            assert_eq!(cluster.admin("POST", "/api/v1/namespaces/kube-system/secrets", secret).await.0, 201);
        }
        let path = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
        let data = cluster.until(path, |info| info["data"]["jws-kubeconfig-signer"].is_string()).await["data"].take();
        assert!(data.get("jws-kubeconfig-nosign").is_none(), "{data}");
    });
}

#[test]
fn cluster_info_uses_kubeadm_control_plane_endpoint() {
    with_deadline(async |cluster| {
        cluster.bootstrapped().await;
        let data = json!({"ClusterConfiguration": "kind: ClusterConfiguration\ncontrolPlaneEndpoint: api.example\n"});
        let config = json!({"metadata": {"name": "kubeadm-config"}, "data": data});
        assert_eq!(cluster.admin("POST", "/api/v1/namespaces/kube-system/configmaps", config).await.0, 201);
        let names_it = |info: &Value| info["data"]["kubeconfig"].to_string().contains("https://api.example:6443");
        cluster.until("/api/v1/namespaces/kube-public/configmaps/cluster-info", names_it).await;
    });
}

#[test]
fn kubelet_must_present_certificate_of_its_node() {
    with_deadline(async |cluster| {
        for (node, subject, is_trusted, refusal) in [
            ("kubelet-1", "system:node:kubelet-1", true, ""),
            ("kubelet-2", "system:node:kubelet-1", true, "issued to"),
            ("kubelet-3", "system:node:kubelet-3", false, "kubectl certificate approve"),
        ] {
            let (port, mut requests) = cluster.kubelet(subject, is_trusted).await;
            let status = json!({"nodeInfo": {"kubeletVersion": "v1.36.3"}, "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
                "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]});
            let (code, created) =
                cluster.admin("POST", "/api/v1/nodes", json!({"metadata": {"name": node}, "status": status})).await;
            assert_eq!(code, 201, "{created}");
            cluster.pod(node, Some(node)).await;
            let log = format!("/api/v1/namespaces/default/pods/{node}/log?tailLines=3");
            for path in [log, format!("/api/v1/nodes/{node}/proxy/healthz")] {
                let (code, text) = cluster.admin_over_tls(0, &path).await;
                match refusal {
                    "" => assert_eq!((code, text.as_str()), (200, "from the kubelet")),
                    _ => assert!(code == 503 && text.contains(refusal), "{code} {text}"),
                }
            }
            let seen: Vec<String> = std::iter::from_fn(|| requests.try_recv().ok()).collect();
            let log = "/containerLogs/default/kubelet-1/c?follow=false&previous=false&timestamps=false&tailLines=3";
            assert_eq!(seen, if refusal.is_empty() { vec![log, "/healthz"] } else { Vec::new() });
        }
    });
}

#[test]
fn webhooks_see_and_can_mutate_managed_fields() {
    with_deadline(async |cluster| {
        cluster.bootstrapped().await;
        let webhook = Webhook::start(|_, review| async move {
            let request = &review["request"];
            let manager = |object: &str| request[object]["metadata"]["managedFields"][0]["manager"].clone();
            let seen = format!("{} {}", manager("oldObject"), manager("object"));
            let set = |path: &str, value: &str| json!({"op": "add", "path": path, "value": value});
            let change = match request["object"]["data"]["break"].is_string() {
                true => set("/metadata/managedFields/0/operation", "Odd"),
                false => set("/metadata/managedFields/0/manager", "hook"),
            };
            let patch = STANDARD.encode(json!([set("/data/seen", &seen), change]).to_string());
            let response = match request["operation"].as_str() {
                Some("DELETE") => json!({"uid": request["uid"], "allowed": false, "status": {"message": seen}}),
                _ => json!({"uid": request["uid"], "allowed": true, "patchType": "JSONPatch", "patch": patch}),
            };
            let review = json!({"kind": "AdmissionReview", "apiVersion": review["apiVersion"], "response": response});
            (200, review.to_string().into_bytes())
        })
        .await;
        let labels = json!({"managed": "fields"});
        let configuration = json!({"metadata": {"name": "managers"}, "webhooks": [{
            "name": "managers.example.com", "clientConfig": webhook.at("/"), "objectSelector": {"matchLabels": labels},
            "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
        }]});
        let configurations = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
        assert_eq!(cluster.admin("POST", configurations, configuration).await.0, 201);
        cluster.appears(&format!("{configurations}/managers")).await;

        let at = "/api/v1/namespaces/default/configmaps";
        let body = json!({"metadata": {"name": "managed", "labels": labels}, "data": {"a": "1"}});
        let (_, created) = cluster.admin("POST", &format!("{at}?fieldManager=me"), body).await;
        assert_eq!(created["data"]["seen"], r#"null "me""#, "{created}");
        assert_eq!(created["metadata"]["managedFields"][0]["manager"], "hook");
        let change = json!({"data": {"break": "1"}});
        let (_, patched) = cluster.patch(&format!("{at}/managed?fieldManager=hook"), change).await;
        assert_eq!(patched["data"]["seen"], r#""hook" "hook""#, "{patched}");
        assert_eq!(patched["metadata"]["managedFields"][0]["operation"], "Update", "an invalid change is undone");
        let (_, denied) = cluster.admin("DELETE", &format!("{at}/managed"), Value::Null).await;
        assert!(denied["message"].as_str().is_some_and(|text| text.ends_with(r#""hook" null"#)), "{denied}");
        assert_eq!(cluster.admin("DELETE", &format!("{configurations}/managers"), Value::Null).await.0, 200);
    });
}

#[test]
fn latency_sli_excludes_admission_webhooks() {
    const DELAY: Duration = Duration::from_millis(200);
    with_deadline(async |cluster| {
        cluster.bootstrapped().await;
        let webhook = Webhook::start(|_, review| async move {
            clock::sleep(DELAY).await;
            let response = json!({"uid": review["request"]["uid"], "allowed": true});
            let review = json!({"kind": "AdmissionReview", "apiVersion": review["apiVersion"], "response": response});
            (200, review.to_string().into_bytes())
        })
        .await;
        // No other test of these servers creates a PodTemplate.
        let configuration = json!({"metadata": {"name": "slow"}, "webhooks": [{
            "name": "slow.example.com", "clientConfig": webhook.at("/"),
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["podtemplates"]}],
            "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30,
        }]});
        let configurations = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
        assert_eq!(cluster.admin("POST", configurations, configuration).await.0, 201);
        cluster.appears(&format!("{configurations}/slow")).await;

        let spec = json!({"containers": [{"name": "c", "image": "i"}]});
        let template = json!({"metadata": {"name": "slow"}, "template": {"spec": spec}});
        assert_eq!(cluster.admin("POST", "/api/v1/namespaces/default/podtemplates", template).await.0, 201);
        assert_eq!(cluster.admin("DELETE", &format!("{configurations}/slow"), Value::Null).await.0, 200);

        let (_, metrics) = cluster.admin_over_tls(0, "/metrics").await;
        let seconds = |name: &str| -> f64 {
            let is_sum = |line: &&str| {
                line.starts_with(name) && line.contains(r#"resource="podtemplates""#) && line.contains(r#"verb="POST""#)
            };
            let line = metrics.lines().find(is_sum).expect(name);
            line.rsplit(' ').next().and_then(|value| value.parse().ok()).expect(line)
        };
        let whole = seconds("apiserver_request_duration_seconds_sum");
        let sli = seconds("apiserver_request_sli_duration_seconds_sum");
        assert!(sli > 0.0 && whole - sli >= DELAY.as_secs_f64(), "{whole} s, of which {sli} s are in the SLI");
    });
}

#[test]
fn control_plane_objects_for_external_components_exist() {
    with_deadline(async |cluster| {
        cluster.appears("/apis/networking.k8s.io/v1/ipaddresses/10.96.0.1").await;
        let get = async |path: &str| cluster.admin("GET", path, Value::Null).await.1;
        let range = get("/apis/networking.k8s.io/v1/servicecidrs/kubernetes").await;
        assert_eq!(range["status"]["conditions"][0]["status"], "True", "{range}");
        let address = get("/apis/networking.k8s.io/v1/ipaddresses/10.96.0.1").await;
        assert_eq!(address["spec"]["parentRef"]["name"], "kubernetes", "{address}");
        let trust = get("/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication").await;
        assert_eq!(trust["data"]["requestheader-client-ca-file"], "test", "{trust}");
        let servers = trust["data"]["requestheader-allowed-names"].as_str().unwrap_or_default();
        assert!(servers.starts_with(r#"["system:pintle:server:s"#), "{trust}");
        let parts = get("/api/v1/componentstatuses").await;
        let names: Vec<&str> = parts["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|part| part["metadata"]["name"].as_str())
            .collect();
        assert!(names.starts_with(&["controller-manager", "etcd-0"]) && names.ends_with(&["scheduler"]), "{parts}");
        let member = get("/api/v1/componentstatuses/etcd-0").await;
        assert_eq!(member["conditions"][0]["status"], "True", "{member}");
        assert_eq!(cluster.admin("GET", "/api/v1/componentstatuses/none", Value::Null).await.0, 404);
    });
}

#[test]
fn flow_schema_status_reports_existing_priority_level() {
    with_deadline(async |cluster| {
        let path = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/global-default";
        cluster.appears(path).await;
        let schema_found = loop {
            let (_, schema) = cluster.admin("GET", path, Value::Null).await;
            match schema["status"]["conditions"].get(0) {
                Some(condition) => break condition.clone(),
                None => clock::sleep(Duration::from_millis(20)).await,
            }
        };
        assert_eq!(
            (&schema_found["type"], &schema_found["status"], &schema_found["reason"]),
            (&json!("Dangling"), &json!("False"), &json!("Found"))
        );
    });
}

#[test]
fn unauthorized_clients_are_rejected_with_upstream_messages() {
    with_deadline(async |cluster| {
        cluster.bootstrapped().await;
        let (code, status) = cluster.ask("joe", &[], "GET", "/api/v1/namespaces/default/pods", Value::Null).await;
        assert_eq!(code, 403);
        assert_eq!(
            status["message"],
            r#"pods is forbidden: User "joe" cannot list resource "pods" in API group "" in the namespace "default""#
        );
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
            "spec": {"resourceAttributes": {"verb": "list", "resource": "pods", "namespace": "default"}}});
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let (code, response) = cluster.ask("joe", &["system:authenticated"], "POST", path, review).await;
        assert_eq!((code, &response["status"]["allowed"]), (201, &json!(false)), "{response}");
    });
}

#[test]
fn service_keeps_cluster_ip_until_deleted() {
    with_deadline(async |cluster| {
        cluster.bootstrapped().await;
        let path = "/api/v1/namespaces/default/services";
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
        let (code, made) = cluster.admin("POST", path, service).await;
        assert_eq!(code, 201, "{made}");
        let ip = made["spec"]["clusterIP"].as_str().expect("address").to_owned();
        let port = made["spec"]["ports"][0]["nodePort"].as_u64().expect("port");
        let claims = [format!("/pintle/alloc/clusterip/{ip}"), format!("/pintle/alloc/nodeport/{port}")];
        for claim in &claims {
            assert!(cluster.stored(claim).await, "{claim}");
        }
        let same = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "thief"},
            "spec": {"clusterIP": ip, "ports": [{"port": 80}]}});
        let (code, refused) = cluster.admin("POST", path, same).await;
        let text = refused["message"].as_str().unwrap_or_default();
        assert!(code == 422 && text.ends_with("provided IP is already allocated"), "{refused}");
        assert_eq!(cluster.admin("DELETE", &format!("{path}/web"), Value::Null).await.0, 200);
        for claim in &claims {
            assert!(!cluster.stored(claim).await, "{claim}");
        }
    });
}

#[test]
fn pod_is_bound_once() {
    with_deadline(async |cluster| {
        cluster.pod("bound", None).await;
        let path = "/api/v1/namespaces/default/pods/bound/binding";
        let binding = |node: &str| json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "bound"}, "target": {"kind": "Node", "name": node}});
        let (code, response) = cluster.admin("POST", path, binding("n1")).await;
        assert_eq!((code, &response["status"]), (201, &json!("Success")), "{response}");
        let (code, refused) = cluster.admin("POST", path, binding("n2")).await;
        assert_eq!(code, 409, "{refused}");
        let (_, pod) = cluster.admin("GET", "/api/v1/namespaces/default/pods/bound", Value::Null).await;
        assert_eq!(pod["spec"]["nodeName"], "n1");
        assert_eq!(pod["status"]["conditions"][0]["type"], "PodScheduled");
        assert!(pod["spec"]["volumes"][0]["name"].as_str().is_some_and(|name| name.starts_with("kube-api-access-")));
    });
}

#[test]
fn pod_bound_token_is_valid_until_pod_is_deleted() {
    with_deadline(async |cluster| {
        cluster.pod("speaker", None).await;
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "speaker"}}});
        let (code, response) =
            cluster.admin("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", request).await;
        assert_eq!(code, 201, "{response}");
        let token = response["status"]["token"].as_str().expect("token").to_owned();
        assert_eq!(cluster.over_tls(0, "GET", "/api/v1", Some(&token)).await.0, 200);
        assert_eq!(cluster.over_tls(1, "GET", "/api/v1", Some(&token)).await.0, 200);
        assert_eq!(cluster.over_tls(0, "GET", "/api/v1", Some(&format!("{token}x"))).await.0, 401);
        assert_eq!(cluster.over_tls(0, "GET", "/healthz", None).await.0, 200);
        assert_eq!(cluster.over_tls(0, "GET", "/api/v1", None).await.0, 403);
        let path = "/api/v1/namespaces/default/pods/speaker?gracePeriodSeconds=0";
        assert_eq!(cluster.admin("DELETE", path, Value::Null).await.0, 200);
        // Tokens are checked against the watch cache. A consistent read waits until that has seen the deletion.
        assert_eq!(cluster.admin("GET", "/api/v1/namespaces/default/pods", Value::Null).await.0, 200);
        assert_eq!(cluster.over_tls(0, "GET", "/api/v1", Some(&token)).await.0, 401);
    });
}

#[test]
fn pod_logs_are_served_through_any_server() {
    with_deadline(async |cluster| {
        cluster.pod("talker", Some("worker-log")).await;
        let path = "/api/v1/namespaces/default/pods/talker/log";
        let (code, refused) = cluster.admin("GET", path, Value::Null).await;
        assert_eq!(code, 503, "{refused}");
        cluster.agent("worker-log").await;
        for server in [0, 1] {
            let (code, text) = cluster.admin_over_tls(server, path).await;
            assert_eq!((code, text.as_str()), (200, "hello from talker\n"), "server {server}");
        }
        let (code, text) = cluster.admin_over_tls(1, &format!("{path}?previous=true")).await;
        assert_eq!(code, 400, "{text}");
        assert!(text.contains("no previous container"), "{text}");
    });
}

#[test]
fn exec_echoes_through_any_server() {
    with_deadline(async |cluster| {
        cluster.pod("shell", Some("worker-exec")).await;
        cluster.agent("worker-exec").await;
        for server in [0, 1] {
            let path = "/api/v1/namespaces/default/pods/shell/exec?command=cat&stdin=true&stdout=true";
            let mut socket = cluster.websocket(server, path, "v5.channel.k8s.io").await;
            socket.send(Message::Binary(b"\x00ping".to_vec().into())).await.expect("sent");
            let mut heard = Vec::new();
            while let Some(Ok(message)) = socket.next().await {
                match message {
                    Message::Binary(data) => heard.push(data.to_vec()),
                    Message::Close(_) => break,
                    _ => (),
                }
            }
            assert_eq!(heard[0], b"\x01", "the greeting");
            assert_eq!(heard[1], b"\x01ping");
            assert_eq!(heard[2][0], 3);
            let status: Value = serde_json::from_slice(&heard[2][1..]).expect("status");
            assert_eq!(status["status"], "Success", "server {server}");
        }
    });
}

#[test]
fn exec_is_audited_as_complete_when_its_connection_closes() {
    with_deadline(async |cluster| {
        cluster.pod("audited", Some("worker-audit")).await;
        cluster.agent("worker-audit").await;
        let pod = "/api/v1/namespaces/default/pods/audited";
        let exec = format!("{pod}/exec?command=cat&stdin=true&stdout=true");

        let mut socket = cluster.websocket(0, &exec, "v5.channel.k8s.io").await;
        socket.next().await.expect("the greeting").expect("a message");
        assert_eq!(cluster.admin("GET", pod, Value::Null).await.0, 200);
        socket.send(Message::Binary(b"\x00ping".to_vec().into())).await.expect("sent");
        while socket.next().await.is_some_and(|message| message.is_ok_and(|message| !message.is_close())) {}
        drop(socket);

        let mut events = cluster.audit_events();
        while events.len() < 3 {
            clock::sleep(Duration::from_millis(10)).await;
            events = cluster.audit_events();
        }
        let seen: Vec<Value> =
            events.iter().map(|event| json!([event["stage"], event["responseStatus"]["code"]])).collect();
        assert_eq!(
            json!(seen),
            json!([["ResponseStarted", 101], ["ResponseComplete", 200], ["ResponseComplete", 101]])
        );
    });
}

#[test]
fn exec_over_spdy_reports_exit_status() {
    with_deadline(async |cluster| {
        cluster.pod("old-shell", Some("worker-spdy")).await;
        cluster.agent("worker-spdy").await;
        for (server, protocol) in [(0, "v4.channel.k8s.io"), (1, "v4.channel.k8s.io"), (0, "v2.channel.k8s.io")] {
            let path = "/api/v1/namespaces/default/pods/old-shell/exec?command=cat&stdin=true&stdout=true";
            let mut client = cluster.spdy(server, path, protocol).await;
            for (stream, kind) in [(1, "error"), (3, "stdin"), (5, "stdout")] {
                client.open(stream, &[("streamtype", kind)]).await;
            }
            client.data(3, b"ping", false).await;
            assert_eq!(client.read(5).await, b"ping");
            let ended = client.read(1).await;
            match protocol {
                "v4.channel.k8s.io" => {
                    assert_eq!(serde_json::from_slice::<Value>(&ended).expect("status")["status"], "Success")
                }
                _ => assert_eq!(ended, b""),
            }
        }
    });
}

#[test]
fn concurrent_port_forwards_work_through_any_server() {
    with_deadline(async |cluster| {
        cluster.pod("served", Some("worker-ports")).await;
        cluster.agent("worker-ports").await;
        for server in [0, 1] {
            let path = "/api/v1/namespaces/default/pods/served/portforward";
            let mut client = cluster.spdy(server, path, "portforward.k8s.io").await;
            for (n, port) in ["80", "1", "81"].into_iter().enumerate() {
                let (id, request) = (4 * u32::try_from(n).expect("small") + 1, n.to_string());
                let headers = |kind| [("streamtype", kind), ("port", port), ("requestid", request.as_str())];
                client.open(id, &headers("error")).await;
                client.data(id, b"", true).await;
                client.open(id + 2, &headers("data")).await;
            }
            let refused = String::from_utf8(client.read(5).await).expect("text");
            assert!(refused.starts_with("error forwarding port 1 to pod served, uid "), "{refused}");
            assert!(refused.ends_with(": connection refused"), "{refused}");
            // The other streams continue, and reply once the client has finished sending.
            client.data(11, b"b", true).await;
            assert_eq!(client.read(11).await, b"81:b");
            client.data(3, b"a", true).await;
            assert_eq!(client.read(3).await, b"80:a");
            assert_eq!(client.read(1).await, b"");
        }
    });
}

#[test]
fn port_forward_tunnels_spdy_over_websocket() {
    with_deadline(async |cluster| {
        cluster.pod("tunnelled", Some("worker-tunnel")).await;
        cluster.agent("worker-tunnel").await;
        let path = "/api/v1/namespaces/default/pods/tunnelled/portforward";
        let mut socket = cluster.websocket(1, path, "SPDY/3.1+portforward.k8s.io").await;
        // A ping, cut as spdystream cuts its frames.
        for part in [&[0x80, 3, 0, 6][..], &[0, 0, 0, 4], &[0, 0, 0, 7]] {
            socket.send(Message::Binary(part.to_vec().into())).await.expect("sent");
        }
        let Some(Ok(Message::Binary(pong))) = socket.next().await else { panic!("no answer") };
        assert_eq!(&pong[..], [0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 7]);
    });
}

#[test]
fn pod_logs_are_served_over_websocket() {
    with_deadline(async |cluster| {
        cluster.pod("browsed", Some("worker-browser")).await;
        cluster.agent("worker-browser").await;
        for (protocol, want) in
            [("binary.k8s.io", "hello from browsed\n"), ("base64.binary.k8s.io", "aGVsbG8gZnJvbSBicm93c2VkCg==")]
        {
            let mut socket = cluster.websocket(1, "/api/v1/namespaces/default/pods/browsed/log", protocol).await;
            let mut text = Vec::new();
            while let Some(Ok(message)) = socket.next().await {
                assert_eq!(message.is_text(), protocol.starts_with("base64") && !message.is_close());
                if message.is_close() {
                    break;
                }
                text.extend(message.into_data());
            }
            assert_eq!(String::from_utf8_lossy(&text), want);
        }
    });
}

#[test]
fn requests_are_proxied_to_pods_through_any_server() {
    with_deadline(async |cluster| {
        cluster.pod("web", Some("worker-web")).await;
        let status = json!({"status": {"podIP": "10.1.0.5", "podIPs": [{"ip": "10.1.0.5"}]}});
        let (code, response) = cluster.patch("/api/v1/namespaces/default/pods/web/status", status).await;
        assert_eq!(code, 200, "{response}");
        cluster.agent("worker-web").await;
        let prefix = "/api/v1/namespaces/default/pods/web:80/proxy";
        for server in [0, 1] {
            let (code, page) = cluster.admin_over_tls(server, &format!("{prefix}/a//b/../c/?q=1")).await;
            assert_eq!(code, 200, "{page}");
            assert!(page.starts_with(&format!("<a href='{prefix}/next'>GET /a/c/?q=1 HTTP/1.1\r\n")), "{page}");
            assert!(page.contains("host: api\r\n") && page.contains("x-forwarded-for: 127.0.0.1\r\n"), "{page}");
            assert!(!page.contains("x-remote-") && !page.contains("pintle"), "{page}");
        }
        assert_eq!(cluster.admin_over_tls(0, prefix).await.0, 301);
    });
}

#[test]
fn node_cannot_act_as_another_node() {
    with_deadline(async |cluster| {
        let status = cluster.session_as("n8", "n9").await.expect_err("refused");
        assert_eq!(status.code(), tonic::Code::PermissionDenied);
        let _ = cluster.name();
    });
}
