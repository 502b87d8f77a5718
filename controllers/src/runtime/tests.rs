use pintle_client::Leadership;
use tokio::sync::{mpsc, watch};

use super::*;

/// Has the keys `NAME0` to `NAME999`. As a follower, it has seen changes of the last 100.
struct Recording {
    name: &'static str,
    scan_time: Duration,
    log: mpsc::UnboundedSender<String>,
}

impl Recording {
    fn keys(&self) -> impl Iterator<Item = Key> {
        (0..1000).map(|number| Key::cluster(format!("{}{number}", self.name)))
    }
}

impl Controller for Recording {
    const NAME: &'static str = "recording";

    fn watch(&self, intake: &Intake) {
        self.keys().skip(900).for_each(|key| intake.add(key));
    }

    fn all(&self) -> Vec<Key> {
        std::thread::sleep(self.scan_time);
        self.log.send(format!("scan {}", self.name)).expect("the test listens");
        self.keys().collect()
    }

    async fn reconcile(&self, key: &Key, _: &Lead) -> Result<Outcome, ReconcileError> {
        self.log.send(key.name.clone()).expect("the test listens");
        Ok(Outcome::Done)
    }
}

#[tokio::test]
async fn a_new_leader_reconciles_recent_changes_first_and_then_everything() {
    let clients = Clients::in_process(tower::service_fn(|_: http::Request<kube::client::Body>| {
        std::future::pending::<Result<http::Response<String>, tower::BoxError>>()
    }));
    let (group, (log, mut lines)) = (task::Group::new("test"), mpsc::unbounded_channel());
    let context = Context::new(clients.clone(), Reflectors::new(clients.unfenced(), &group), group);
    let mut runtime = Runtime::new(context, LeaderLease::new("lease", "server"));
    runtime.add(Recording { name: "a", scan_time: Duration::from_millis(50), log: log.clone() });
    runtime.add(Recording { name: "b", scan_time: Duration::ZERO, log });
    let (_leadership, state) = watch::channel(Leadership { leading: true, term: 1 });
    runtime.start(LeaderGate::new(state));

    let mut seen = Vec::new();
    while seen.len() < 2 * (1 + limits::RECENT_KEYS + 1000) {
        seen.push(clock::timeout(Duration::from_secs(30), lines.recv()).await.expect("in time").expect("a line"));
    }
    let position = |wanted: &str| seen.iter().position(|line| line == wanted).expect(wanted);
    assert!(["a999", "a998", "a0", "a900"].map(position).is_sorted());
    assert!(["b999", "scan b", "b0", "b900"].map(position).is_sorted());
}
