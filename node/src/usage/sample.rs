//! One sample of the CPU and memory counters of the node and its containers.

use std::time::UNIX_EPOCH;

use pintle_base::clock::{self, Instant};
use pintle_proto::cri_v1::{ContainerStats, UInt64Value};

use crate::pressure_signals::memory;
use crate::runtime::{Runtime, RuntimeError, label};

/// Nanoseconds in a tick of `/proc/stat`, which has a hundred in a second on every Linux.
const TICK: u64 = 10_000_000;

/// The CPU and memory counters of a node or container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// When they were read, in nanoseconds since 1970.
    pub at: i64,
    /// Cumulative CPU time of all cores, in nanoseconds.
    pub cpu: u64,
    /// The working set: bytes that cannot be reclaimed at once.
    pub working_set: u64,
    pub usage: u64,
    pub rss: u64,
}

#[derive(Clone, Debug, Default)]
pub struct ContainerUsage {
    pub id: String,
    pub name: String,
    pub pod: String,
    pub namespace: String,
    pub pod_uid: String,
    /// Bytes that the container has written to its own layer.
    pub written: u64,
    pub taken: Counters,
}

#[derive(Clone, Debug)]
pub struct Sample {
    pub at: Instant,
    pub node: Counters,
    /// The node's available memory in bytes.
    pub available: u64,
    /// By namespace, pod and name.
    pub containers: Vec<ContainerUsage>,
}

impl Sample {
    pub async fn take(runtime: &dyn Runtime) -> Result<Self, RuntimeError> {
        let mut containers: Vec<_> = runtime.usage().await?.into_iter().filter_map(container).collect();
        containers.sort_by(|a, b| (&a.namespace, &a.pod, &a.name).cmp(&(&b.namespace, &b.pod, &b.name)));
        let (mut node, mut available) = (Counters { at: nanos(), ..Counters::default() }, 0);
        if runtime.is_real() {
            node.cpu = cpu_time(&tokio::fs::read_to_string("/proc/stat").await.unwrap_or_default());
            let (total, left) = memory(&tokio::fs::read_to_string("/proc/meminfo").await.unwrap_or_default());
            (node.working_set, available) = (total.saturating_sub(left), left);
            (node.usage, node.rss) = (node.working_set, node.working_set);
        }
        Ok(Self { at: clock::now(), node, available, containers })
    }

    /// Returns the container with this id, if it is in the sample.
    pub fn container(&self, id: &str) -> Option<&ContainerUsage> {
        self.containers.iter().find(|container| container.id == id)
    }
}

fn nanos() -> i64 {
    let since = clock::wall().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

fn container(stats: ContainerStats) -> Option<ContainerUsage> {
    let value = |value: Option<UInt64Value>| value.map_or(0, |value| value.value);
    let (attributes, cpu) = (stats.attributes?, stats.cpu?);
    let memory = stats.memory.unwrap_or_default();
    let text = |label: &str| attributes.labels.get(label).cloned().unwrap_or_default();
    let working_set = value(memory.working_set_bytes);
    Some(ContainerUsage {
        name: text(label::CONTAINER_NAME),
        pod: text(label::POD_NAME),
        namespace: text(label::POD_NAMESPACE),
        pod_uid: text(label::POD_UID),
        id: attributes.id,
        written: value(stats.writable_layer.and_then(|layer| layer.used_bytes)),
        taken: Counters {
            at: cpu.timestamp,
            cpu: value(cpu.usage_core_nano_seconds),
            working_set,
            usage: value(memory.usage_bytes).max(working_set),
            rss: value(memory.rss_bytes),
        },
    })
}

/// Parses the non-idle CPU time from `/proc/stat`.
fn cpu_time(stat: &str) -> u64 {
    let line = stat.lines().find_map(|line| line.strip_prefix("cpu ")).unwrap_or_default();
    let ticks = line.split_ascii_whitespace().map(|ticks| ticks.parse::<u64>().unwrap_or(0));
    // user nice system idle iowait irq softirq steal; guests are in user already.
    let busy = ticks.take(7).enumerate().filter(|(column, _)| !matches!(column, 3 | 4));
    busy.map(|(_, ticks)| ticks).sum::<u64>().saturating_mul(TICK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machines_counters_are_read() {
        let stat = "cpu  10 1 5 1000 50 2 2 7 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        assert_eq!(cpu_time(stat), 20 * TICK);
        assert_eq!(cpu_time(""), 0);
    }
}
