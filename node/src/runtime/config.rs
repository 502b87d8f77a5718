//! Parses the runtime's own configuration: the cgroup driver, CDI and the sandbox image. No I/O.

use std::collections::HashMap;

use serde_json::Value;

/// The runtime's cgroup driver. The agent must name and manage pod cgroups with the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum CgroupDriver {
    /// The runtime writes to the cgroup file system.
    Cgroupfs,
    /// The runtime has systemd start a scope in the pod's slice.
    Systemd,
}

impl CgroupDriver {
    pub(crate) const ALL: [Self; 2] = [Self::Cgroupfs, Self::Systemd];
}

pub(super) const RUNTIME_CONFIG: &str = "/runtime.v1.RuntimeService/RuntimeConfig";

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RuntimeConfigResponse {
    #[prost(message, optional, tag = "1")]
    linux: Option<LinuxRuntimeConfiguration>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LinuxRuntimeConfiguration {
    /// 0 is systemd, 1 is cgroupfs.
    #[prost(int32, tag = "1")]
    cgroup_driver: i32,
}

/// The `config` entry of a verbose Status response; null if there is none.
pub(super) fn parse(info: &HashMap<String, String>) -> Value {
    info.get("config").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// The driver, from the response to RuntimeConfig if the runtime has that call, and from its verbose status.
pub(super) fn cgroup_driver(response: Option<RuntimeConfigResponse>, config: &Value) -> CgroupDriver {
    let containerd = &config["containerd"];
    let handler = &containerd["runtimes"][containerd["defaultRuntimeName"].as_str().unwrap_or_default()];
    // For a runc handler without options containerd 2 reports systemd wherever systemd runs, but runc uses cgroupfs.
    let is_guess = handler["runtimeType"] == "io.containerd.runc.v2" && handler["options"].is_null();
    let is_systemd = match response.and_then(|response| response.linux) {
        Some(linux) if !is_guess => linux.cgroup_driver == 0,
        _ => {
            // containerd matches the keys of options without regard to case.
            let mut options = handler["options"].as_object().into_iter().flatten();
            options.any(|(key, value)| key.eq_ignore_ascii_case("SystemdCgroup") && *value == true)
                || config["systemdCgroup"] == true
        }
    };
    if is_systemd { CgroupDriver::Systemd } else { CgroupDriver::Cgroupfs }
}

/// Whether the runtime injects CDI devices. containerd 1.6 cannot, 1.7 must be told to, and later ones do by default.
pub(super) fn supports_cdi(version: &str, config: &Value) -> bool {
    let is_old =
        version.strip_prefix("containerd://").is_some_and(|number| number.trim_start_matches('v').starts_with("1."));
    config["enableCDI"].as_bool().unwrap_or(!is_old)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use serde_json::json;

    use super::CgroupDriver::{Cgroupfs, Systemd};
    use super::*;

    #[test]
    fn the_driver_comes_from_runtime_config_or_else_from_the_status() {
        let containerd = |options: Value| {
            let runtimes = json!({
                "other": { "options": { "SystemdCgroup": true } },
                "runc": { "runtimeType": "io.containerd.runc.v2", "options": options },
            });
            json!({ "containerd": { "defaultRuntimeName": "runc", "runtimes": runtimes } })
        };
        let (systemd, cgroupfs): (&[u8], &[u8]) = (b"\x0a\x00", b"\x0a\x02\x08\x01");
        let table = [
            (Some(systemd), Value::Null, Systemd),
            (Some(cgroupfs), Value::Null, Cgroupfs),
            (Some(b""), Value::Null, Cgroupfs),
            (Some(systemd), containerd(json!({ "SystemdCgroup": true })), Systemd),
            (Some(systemd), containerd(Value::Null), Cgroupfs),
            (None, containerd(json!({ "SystemdCgroup": true })), Systemd),
            (None, containerd(json!({ "SystemdCgroup": false })), Cgroupfs),
            (None, json!({ "containerd": 3 }), Cgroupfs),
        ];
        for (wire, config, want) in table {
            let response = wire.map(|bytes| RuntimeConfigResponse::decode(bytes).expect("message"));
            assert_eq!(cgroup_driver(response, &config), want, "{wire:?} {config}");
        }
    }

    #[test]
    fn containerd_1_injects_cdi_devices_only_if_told_to() {
        for (version, setting, want) in [
            ("containerd://1.6.20~ds1", Value::Null, false),
            ("containerd://1.7.24", false.into(), false),
            ("containerd://v1.7.24", true.into(), true),
            ("containerd://2.4.2", Value::Null, true),
            ("cri-o://1.36.0", Value::Null, true),
        ] {
            assert_eq!(supports_cdi(version, &serde_json::json!({ "enableCDI": setting })), want, "{version}");
        }
    }
}
