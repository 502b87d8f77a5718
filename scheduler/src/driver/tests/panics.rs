use super::*;
use crate::framework::{Permission, Permit, Plugin, Rejection, Reserve};

/// Panics at the extension point after which the pod is named.
struct Panicking;

impl Plugin for Panicking {
    fn name(&self) -> &'static str {
        "Panicking"
    }
}

impl Reserve for Panicking {
    fn reserve(&self, _: &mut CycleState, pod: &PodInfo, _: &str) -> Result<(), Rejection> {
        assert!(!pod.key.name.starts_with("reserve"), "planted");
        Ok(())
    }

    fn unreserve(&self, _: &CycleState, pod: &PodInfo, _: &str) {
        assert!(!pod.key.name.ends_with("unreserve"), "planted");
    }
}

impl Permit for Panicking {
    fn permit(&self, _: &CycleState, pod: &PodInfo, _: &str) -> Permission {
        assert!(!pod.key.name.starts_with("permit"), "planted");
        Permission::Granted
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_fails_one_pod_and_frees_its_node() {
    for name in ["reserve", "permit", "permit-and-unreserve"] {
        let is_reported = || pintle_client::failures::current().contains(&format!("Pod ns/{name} (scheduler)"));
        let mut world = World::with(|profile| {
            profile.reserve.push(Arc::new(Panicking));
            profile.permit.push(Arc::new(Panicking));
        });
        world.lead(true, 1);
        world.node("n1", "1");

        world.pod(name, "1", None);
        let request = world.request().await;
        assert!(request.starts_with(&format!("condition {name} SchedulerError")), "{request}");
        assert!(is_reported());

        world.pod("good", "1", None);
        assert_eq!(world.request().await, "bind good to n1 in 1");

        world.gone(name);
        clock::sleep(limits::PANIC_REPORTED + limits::UNSCHEDULABLE_CHECK * 2).await;
        assert!(!is_reported());
        world.stop().await;
    }
}

/// Records for each pod that it has seen whether it is still reserved.
#[derive(Default)]
struct Reservations(parking_lot::Mutex<std::collections::BTreeMap<String, bool>>);

impl Plugin for Reservations {
    fn name(&self) -> &'static str {
        "Reservations"
    }
}

impl Reserve for Reservations {
    fn reserve(&self, _: &mut CycleState, pod: &PodInfo, _: &str) -> Result<(), Rejection> {
        self.0.lock().insert(pod.uid.clone(), true);
        Ok(())
    }

    fn unreserve(&self, _: &CycleState, pod: &PodInfo, _: &str) {
        self.0.lock().insert(pod.uid.clone(), false);
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_releases_the_reservations_of_other_plugins_and_gang_members() {
    let gangs: [&[&str]; 4] =
        [&["reserve-1"], &["reserve-2-unreserve"], &["a", "reserve-3", "z"], &["a", "permit-4-unreserve", "z"]];
    for names in gangs {
        let reservations = Arc::new(Reservations::default());
        let sources = Sources::default();
        let plugin = crate::plugins::GangScheduling::build(&Value::Null, &sources).expect("a plugin");
        let world = World::of(sources, |profile| {
            profile.pre_enqueue.extend(plugin.pre_enqueue);
            profile.pre_filter.extend(plugin.pre_filter);
            profile.reserve.push(Arc::clone(&reservations) as _);
            profile.reserve.push(Arc::new(Panicking));
            profile.permit.push(Arc::new(Panicking));
        });
        world.lead(true, 1);
        world.node("n1", "4");
        world.group(names.len().try_into().expect("few"), false);
        names.iter().for_each(|name| world.member(name, None, 0));
        clock::sleep(limits::BACKOFF_MAX).await;
        names.iter().for_each(|name| world.gone(name));
        clock::sleep(limits::BACKOFF_MAX).await;

        let seen = reservations.0.lock().clone();
        assert!(seen.len() >= names.len().min(2), "{seen:?}");
        assert!(seen.values().all(|is_reserved| !is_reserved), "{seen:?}");
        world.stop().await;
    }
}
