//! Checks the objects of the workloads, as watches show them. Pure.
//!
//! Each invariant concerns one kind, because only the changes of one watch arrive in revision order.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::findings::Findings;
use super::manifests::{COMPLETIONS, QUOTA, STATEFUL_SET};
use super::{has_condition, journal};
use crate::describe::count;
use crate::objects::informer::{WatchEvent, name};

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Pod,
    Job,
    Service,
    ConfigMap,
    Claim,
    Volume,
}

pub struct Report {
    pub violations: Vec<String>,
    /// How much was checked.
    pub checked: String,
    /// Why an invariant was not put to the test.
    pub doubt: Option<String>,
}

#[derive(Default)]
pub struct Invariants {
    findings: Findings,
    /// The name of the object that has each address or node port.
    holders: HashMap<String, String>,
    /// The pods of each Job that have succeeded.
    succeeded: HashMap<String, HashSet<String>>,
    running_jobs: BTreeSet<String>,
    complete_jobs: BTreeSet<String>,
    config_maps: HashSet<String>,
    /// The claims of the StatefulSet, and their volumes, that were seen Bound.
    bound: HashSet<String>,
    services: u64,
    times_at_quota: u64,
}

impl Invariants {
    pub fn observe(&mut self, kind: Kind, event: WatchEvent<'_>) {
        let Some(name) = name(event.object) else { return };
        match kind {
            Kind::Pod => self.pod(name, event),
            Kind::Job => self.job(name, event),
            Kind::Service => self.service(name, event),
            Kind::ConfigMap => self.config_map(name, event),
            Kind::Claim => self.volume(name, name, event),
            Kind::Volume => self.volume(name, event.object["spec"]["claimRef"]["name"].as_str().unwrap_or(""), event),
        }
    }

    pub fn running_jobs(&self) -> &BTreeSet<String> {
        &self.running_jobs
    }

    /// Records that `holder` has exactly these resources from now on.
    fn hold(&mut self, holder: &str, resources: Vec<String>, revision: i64) {
        self.holders.retain(|_, known| known != holder);
        for resource in resources {
            if let Some(other) = self.holders.insert(resource.clone(), holder.to_owned()) {
                self.findings
                    .add("address", format!("{other} and {holder} both have {resource} at revision {revision}"));
            }
        }
    }

    fn pod(&mut self, name: &str, WatchEvent { object, revision, is_gone }: WatchEvent<'_>) {
        // Other pods may still list an address that their node has released.
        let is_serving =
            !is_gone && object["metadata"]["deletionTimestamp"].is_null() && has_condition(object, "Ready");
        let address = object["status"]["podIP"].as_str().filter(|_| is_serving);
        self.hold(&format!("pod {name}"), address.iter().map(|ip| format!("the address {ip}")).collect(), revision);
        if let Some(job) = object["metadata"]["labels"]["job-name"].as_str()
            && object["status"]["phase"] == "Succeeded"
        {
            let pods = self.succeeded.entry(job.to_owned()).or_default();
            if pods.insert(name.to_owned()) && pods.len() as u64 > COMPLETIONS {
                let text = format!("{} pods of Job {job} succeeded, which asked for {COMPLETIONS}", pods.len());
                self.findings.add("job", text);
            }
        }
    }

    fn job(&mut self, name: &str, WatchEvent { object, revision, is_gone }: WatchEvent<'_>) {
        let succeeded = object["status"]["succeeded"].as_u64().unwrap_or(0);
        let is_complete = has_condition(object, "Complete");
        let wrong = if succeeded > COMPLETIONS || is_complete && succeeded < COMPLETIONS {
            Some(format!("counts {succeeded} of {COMPLETIONS} completions"))
        } else if has_condition(object, "Failed") {
            Some("has failed".to_owned())
        } else {
            (!is_complete && self.complete_jobs.contains(name)).then(|| "is not complete any more".to_owned())
        };
        if let Some(wrong) = wrong {
            self.findings.add("job", format!("Job {name} {wrong} at revision {revision}"));
        }
        if is_complete {
            self.complete_jobs.insert(name.to_owned());
        }
        match is_complete || is_gone {
            true => self.running_jobs.remove(name),
            false => self.running_jobs.insert(name.to_owned()),
        };
    }

    fn service(&mut self, name: &str, WatchEvent { object, revision, is_gone }: WatchEvent<'_>) {
        let ports = object["spec"]["ports"].as_array().into_iter().flatten();
        let ports = ports.filter_map(|port| port["nodePort"].as_u64()).map(|port| format!("node port {port}"));
        let address = object["spec"]["clusterIP"].as_str().map(|ip| format!("the address {ip}"));
        self.hold(&format!("Service {name}"), ports.chain(address).filter(|_| !is_gone).collect(), revision);
        self.services += u64::from(!is_gone);
    }

    fn config_map(&mut self, name: &str, WatchEvent { revision, is_gone, .. }: WatchEvent<'_>) {
        if is_gone {
            self.config_maps.remove(name);
        } else if self.config_maps.insert(name.to_owned()) {
            let used = self.config_maps.len();
            self.times_at_quota += u64::from(used == QUOTA);
            if used > QUOTA {
                let text = format!("there are {used} ConfigMaps at revision {revision}, with a quota of {QUOTA}");
                self.findings.add("quota", text);
            }
        }
    }

    /// Checks a claim, or a volume that belongs to `claim`.
    fn volume(&mut self, name: &str, claim: &str, WatchEvent { object, revision, is_gone }: WatchEvent<'_>) {
        let is_deleted = is_gone || !object["metadata"]["deletionTimestamp"].is_null();
        if !is_deleted && object["status"]["phase"] == "Bound" {
            self.bound.extend(claim.starts_with(&format!("data-{STATEFUL_SET}-")).then(|| name.to_owned()));
        } else if self.bound.remove(name) {
            let fate = if is_deleted { "deleted" } else { "unbound" };
            self.findings
                .add("volume", format!("{name} is {fate} at revision {revision}, while its StatefulSet exists"));
        }
    }

    pub fn finish(&mut self, journal: &str) -> Report {
        let pods = journal::check(journal, &self.complete_jobs, &mut self.findings) as u64;
        let checked = [
            (pods, "StatefulSet pod"),
            (self.complete_jobs.len() as u64, "complete Job"),
            (self.services, "Service"),
            (self.bound.len() as u64 / 2, "bound volume"),
            (self.times_at_quota, "full quota"),
        ];
        Report {
            violations: self.findings.sentences(),
            checked: checked.map(|(seen, what)| count(seen, what)).join(", "),
            doubt: checked.iter().find(|(seen, _)| *seen == 0).map(|(_, what)| format!("there was no {what}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Each object is one revision. A name that begins with `-` is a deletion.
    fn found(kind: Kind, objects: &[(&str, &Value)]) -> String {
        let mut invariants = Invariants::default();
        for (revision, (name, object)) in (1..).zip(objects) {
            let mut object = (*object).clone();
            object["metadata"]["name"] = json!(name.trim_start_matches('-'));
            invariants.observe(kind, WatchEvent { object: &object, revision, is_gone: name.starts_with('-') });
        }
        invariants.findings.sentences().join("; ")
    }

    fn conditions(kind: &str) -> Value {
        json!([{"type": kind, "status": "True"}])
    }

    #[test]
    fn an_address_or_node_port_has_one_holder_at_a_time() {
        let service = |ip: &str, port: u16| json!({"spec": {"clusterIP": ip, "ports": [{"nodePort": port}]}});
        let (one, same_port, same_ip) = (service("a", 1), service("b", 1), service("a", 2));
        assert_eq!(found(Kind::Service, &[("x", &one), ("x", &one), ("-x", &one), ("y", &one)]), "");
        let twice = found(Kind::Service, &[("x", &one), ("y", &same_port)]);
        assert_eq!(twice, "Service x and Service y both have node port 1 at revision 2");
        assert!(found(Kind::Service, &[("x", &one), ("y", &same_ip)]).contains("the address a"));

        let ready = json!({"status": {"podIP": "a", "conditions": conditions("Ready")}});
        assert_eq!(found(Kind::Pod, &[("x", &ready), ("x", &json!({"status": {"podIP": "a"}})), ("y", &ready)]), "");
        assert!(found(Kind::Pod, &[("x", &ready), ("y", &ready)]).starts_with("pod x and pod y both have"));
    }

    #[test]
    fn a_job_completes_once_and_with_the_right_number_of_pods() {
        let job = |succeeded: u64, kind| json!({"status": {"succeeded": succeeded, "conditions": conditions(kind)}});
        let (running, complete) = (job(2, "Other"), job(3, "Complete"));
        assert_eq!(found(Kind::Job, &[("j", &running), ("j", &complete), ("-j", &complete)]), "");
        assert!(found(Kind::Job, &[("j", &complete), ("j", &running)]).contains("is not complete any more"));
        assert!(found(Kind::Job, &[("j", &job(2, "Complete"))]).contains("counts 2 of 3"));
        assert!(found(Kind::Job, &[("j", &job(4, "Other"))]).contains("counts 4 of 3"));
        assert!(found(Kind::Job, &[("j", &job(0, "Failed"))]).contains("has failed"));

        let pod = json!({"metadata": {"labels": {"job-name": "j"}}, "status": {"phase": "Succeeded"}});
        let pods = ["a", "b", "c", "-c", "d"].map(|name| (name, &pod));
        assert_eq!(found(Kind::Pod, &pods[..4]), "");
        assert_eq!(found(Kind::Pod, &pods), "4 pods of Job j succeeded, which asked for 3");
    }

    #[test]
    fn a_quota_holds_at_every_revision() {
        let empty = json!({});
        let maps = ["a", "b", "c", "d", "e", "e", "-a", "f", "g"].map(|name| (name, &empty));
        assert_eq!(found(Kind::ConfigMap, &maps[..8]), "");
        assert_eq!(found(Kind::ConfigMap, &maps), "there are 6 ConfigMaps at revision 9, with a quota of 5");
    }

    #[test]
    fn only_the_volumes_of_jobs_may_be_deleted() {
        let volume =
            |claim: &str, phase: &str| json!({"spec": {"claimRef": {"name": claim}}, "status": {"phase": phase}});
        let (of_job, bound) = (volume("job-1-data", "Bound"), volume("data-stored-0", "Bound"));
        assert_eq!(found(Kind::Volume, &[("v", &of_job), ("-v", &of_job), ("w", &bound)]), "");
        assert!(found(Kind::Volume, &[("v", &bound), ("-v", &bound)]).starts_with("v is deleted at revision 2"));
        assert!(found(Kind::Volume, &[("v", &bound), ("v", &volume("data-stored-0", "Released"))]).contains("unbound"));
        assert!(found(Kind::Claim, &[("data-stored-0", &bound), ("-data-stored-0", &bound)]).contains("is deleted"));
    }

    #[test]
    fn workloads_that_never_ran_do_not_pass() {
        assert_eq!(Invariants::default().finish("").doubt.as_deref(), Some("there was no StatefulSet pod"));
    }
}
