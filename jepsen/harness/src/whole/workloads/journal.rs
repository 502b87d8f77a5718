//! Checks what really ran, whatever the API says. All containers append lines to one file, which has their order in
//! real time. Pure.
//!
//! | line | meaning |
//! |---|---|
//! | `alive POD UID` | a pod of a StatefulSet runs |
//! | `volume POD MARK` | it has started, and found this mark in its volume |
//! | `began POD UID` | a pod of a Job has started |
//! | `done JOB UID` | it has done its work |

use std::collections::{BTreeSet, HashMap, HashSet};

use super::findings::Findings;
use super::manifests::COMPLETIONS;

/// Returns the number of StatefulSet pods that ran.
pub fn check(journal: &str, complete_jobs: &BTreeSet<String>, findings: &mut Findings) -> usize {
    let (mut current, mut marks, mut done) = (HashMap::new(), HashMap::new(), HashMap::<&str, u64>::new());
    let (mut alive, mut began) = (HashSet::new(), HashSet::new());
    for line in journal.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["alive", pod, uid] => {
                let is_new = alive.insert(uid);
                if let Some(other) = current.insert(pod, uid).filter(|other| *other != uid && !is_new) {
                    findings.add("ordinal", format!("two pods named {pod} ran at once: {uid} and {other}"));
                }
            }
            ["volume", pod, mark] if *marks.entry(pod).or_insert(mark) != mark => {
                findings.add("volume", format!("{pod} started without the data of its volume"));
            }
            ["began", pod, uid] if !began.insert(uid) => {
                findings.add("job", format!("pod {pod} ran twice, although its restart policy is Never"));
            }
            ["done", job, _] => *done.entry(job).or_default() += 1,
            _ => (),
        }
    }
    for job in complete_jobs {
        // More is permitted: the result of a pod is lost with its node.
        let done = done.get(job.as_str()).copied().unwrap_or(0);
        if done < COMPLETIONS {
            findings.add("job", format!("Job {job} is complete, but {done} of its {COMPLETIONS} pods did their work"));
        }
    }
    alive.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(lines: &str, complete: &[&str]) -> Vec<String> {
        let mut findings = Findings::default();
        check(&lines.replace(", ", "\n"), &complete.iter().map(ToString::to_string).collect(), &mut findings);
        findings.sentences()
    }

    #[test]
    fn a_pod_may_follow_another_but_not_run_beside_it() {
        assert_eq!(found("alive a-0 x, alive a-1 z, alive a-0 x, alive a-0 y, alive a-0 y, alive", &[]), [""; 0]);
        let overlap = found("alive a-0 x, alive a-0 y, alive a-0 x, alive a-0 y", &[]);
        assert_eq!(overlap, ["two pods named a-0 ran at once: x and y (and 1 similar finding)"]);
    }

    #[test]
    fn a_volume_keeps_its_mark() {
        assert_eq!(found("volume a-0 x, volume a-1 y, volume a-0 x", &[]), [""; 0]);
        assert_eq!(found("volume a-0 x, volume a-0 y", &[]), ["a-0 started without the data of its volume"]);
    }

    #[test]
    fn a_complete_job_has_run_each_pod_once() {
        assert_eq!(found("began p x, done j x, done j y, done j z, done k w", &["j"]), [""; 0]);
        assert_eq!(found("done j x", &["j"]), ["Job j is complete, but 1 of its 3 pods did their work"]);
        assert_eq!(found("began p x, began p x", &[]), ["pod p ran twice, although its restart policy is Never"]);
    }
}
