//! The order loop against an API server that refuses all Secrets, so that no order reaches an ACME server.

use serde_json::json;

use super::*;
use crate::gateways::service_of;
use crate::runtime::fake_api::{self, FakeApi};

#[tokio::test(start_paused = true)]
async fn panic_is_confined_to_one_site() {
    let api = FakeApi::new(|request, _| {
        assert!(!request.contains("/bad/"), "planted");
        fake_api::not_found("tls")
    });
    let tls = rustls::ClientConfig::builder_with_provider(Arc::new(pintle_wire::tls::crypto_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    let authority = Authority { directory: http::Uri::from_static("/directory"), email: None, tls: Arc::new(tls) };
    let served = watch::Sender::default();
    let orders = Orders::new(&fake_api::context(), Some(authority), served.subscribe());

    let gateways = ["bad", "good"].map(|namespace| {
        let key = service_of(&Key::new(namespace, "g"));
        let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        let service = json!({"metadata": {"namespace": key.namespace, "name": key.name}, "status": status});
        orders.services.apply(serde_json::from_value(service).expect("a Service"));

        let listener = json!({"name": "https", "protocol": "HTTPS", "port": 443, "hostname": format!("{namespace}.test"),
            "tls": {"certificateRefs": [{"name": "tls"}]}});
        let metadata = json!({"namespace": namespace, "name": "g", "annotations": {"kubernetes.io/tls-acme": "true"}});
        let gateway = json!({"metadata": metadata, "spec": {"gatewayClassName": "pintle", "listeners": [listener]}});
        Arc::new(serde_json::from_value::<Gateway>(gateway).expect("a Gateway"))
    });
    served.send_replace(Some(gateways.into()));
    let is_reported = || pintle_client::failures::current().contains(&"Gateway bad/g (acme)".to_owned());
    let mut run = Box::pin(Arc::new(orders).run(api.lead.clone()));

    assert!(clock::timeout(limits::ACME_SETTLE * 5, &mut run).await.is_err());
    assert_eq!(api.take_writes(), ["POST /api/v1/namespaces/good/secrets"]);
    assert!(is_reported());

    served.send_replace(Some(Vec::new()));
    assert!(clock::timeout(limits::ACME_SETTLE * 5, &mut run).await.is_err());
    assert!(!is_reported());
}
